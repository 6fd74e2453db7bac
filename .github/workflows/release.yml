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
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: "3.13"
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
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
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
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with:
          name: dist
          path: dist/
      - uses: pypa/gh-action-pypi-publish@dc37677b2e1c63e2034f94d8a5b11f265b73ba33 # v1.14.2

  release:
    needs: publish
    runs-on: ubuntu-latest
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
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
