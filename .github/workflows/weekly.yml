# The tests that .ci/run leaves out. `tox list` describes the environments.
name: weekly

on:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  tox:
    strategy:
      fail-fast: false
      matrix:
        environment: [elsewhere, heavy, soak, tools, upstream]
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
        with:
          python-version-file: .python-version
      - name: Packages and user namespaces
        run: sudo bash .ci/prepare-runner
      - name: Tools that pip cannot install
        if: matrix.environment == 'tools'
        run: |
          sudo apt-get -qq install -y --no-install-recommends fish graphviz groff libopenmpi-dev man-db strace
          # Maestro needs an older Python than ours.
          pipx install --python /usr/bin/python3 maestrowf
          git clone --bare https://github.com/flux-framework/flux-core "$RUNNER_TEMP/flux-core"
          echo "UPSTREAM_CLONE=$RUNNER_TEMP/flux-core" >>"$GITHUB_ENV"
      - name: Tests
        run: |
          python3 -m pip install tox
          tox -e ${{ matrix.environment }}
