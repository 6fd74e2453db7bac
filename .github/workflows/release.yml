# A tag vX.Y.Z is tested, built, published to PyPI and made a release. PyPI knows this workflow as a trusted publisher
# (https://docs.pypi.org/trusted-publishers/): project pytest-flux, workflow release.yml, environment pypi. So there is
# no token. The steps before a tag are in docs/maintaining/releasing.rst.
name: release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+*"]

permissions:
  contents: read

jobs:
  tests:
    uses: ./.github/workflows/ci.yml

  build:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          persist-credentials: false
      - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
        with:
          python-version-file: .python-version
      - name: The tag is the version
        run: |
          version=$(sed -n 's/^__version__ = "\(.*\)"$/\1/p' pytest_flux/_version.py)
          [ "v$version" = "$GITHUB_REF_NAME" ] || { echo "tag $GITHUB_REF_NAME, version $version"; exit 1; }
          grep -q "^version: $version$" CITATION.cff || { echo "CITATION.cff has another version"; exit 1; }
          # A prerelease shares the section of its final version.
          final=$(echo "$version" | grep -oE '^[0-9]+\.[0-9]+\.[0-9]+')
          grep -qxF "$final" CHANGELOG.rst || { echo "CHANGELOG.rst has no section $final"; exit 1; }
      - name: Build
        run: |
          python -m pip install build twine
          python -m build
          python -m twine check --strict dist/*
      - name: The wheel works by itself
        run: |
          python -m venv fresh
          fresh/bin/pip install dist/*.whl
          fresh/bin/flux-start -s2 flux run -N2 hostname
          test -e fresh/share/man/man1/pytest-flux-start.1
      - uses: actions/upload-artifact@cf430e030ddbb5b0abf93d22962f4752f3646cd9 # v7.0.2
        with:
          name: dist
          path: dist/
          if-no-files-found: error

  publish:
    needs: [tests, build]
    runs-on: ubuntu-latest
    timeout-minutes: 10
    environment:
      name: pypi
      url: https://pypi.org/project/pytest-flux/
    permissions:
      # The identity by which PyPI knows this workflow.
      id-token: write
    steps:
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
        with:
          name: dist
          path: dist/
      - uses: pypa/gh-action-pypi-publish@7245906fb61fa33a13554f9d5fb856fe61758086 # v1.14.3

  release:
    needs: publish
    runs-on: ubuntu-latest
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@9000827ccba6bdab643e8b6fd33ac0654aef8333 # v8.0.2
        with:
          name: dist
          path: dist/
      - name: Release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          case "$GITHUB_REF_NAME" in
            *a[0-9]* | *b[0-9]* | *rc[0-9]* | *dev[0-9]*) prerelease=true ;;
            *) prerelease=false ;;
          esac
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --verify-tag --prerelease="$prerelease" \
            --notes "See CHANGELOG.rst." dist/*
