# The tests that `.ci/run release` leaves out. `tox list` describes the environments.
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
        environment: [heavy, tools, upstream, "lane -- elsewhere"]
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

  # It takes ten times as long there, so this runs only one file.
  gvisor:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
        with:
          python-version-file: .python-version
      - name: Tests
        run: |
          sudo apt-get -qq update
          sudo apt-get -qq install -y --no-install-recommends runsc
          python3 -m venv .venv && .venv/bin/pip install -e '.[test]'
          sudo .venv/bin/python -m tests.lanes gvisor tests/instance/test_submission.py

  # With a real Flux, and all rows of the endings.
  soak:
    runs-on: ubuntu-24.04
    container:
      image: fluxrm/flux-sched:bookworm-v0.58.0
      # Without --privileged, Docker denies bubblewrap its namespaces and mounts.
      options: --user root --init --privileged
    timeout-minutes: 300
    env:
      PYTEST_FLUX_SYSTEM: /usr/bin/flux
      ENDINGS_SEED: ${{ github.run_id }}
      GENERATED_SEED: ${{ github.run_id }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - name: Packages and user namespaces
        run: bash .ci/prepare-runner
      - name: Python
        run: |
          # The image's Python, for which its Flux is built, is too old for us.
          python3 -m venv /opt/uv && /opt/uv/bin/pip install uv
          /opt/uv/bin/uv venv --seed .venv
          .venv/bin/pip install tox
      - name: Tests
        run: .venv/bin/tox -e soak

  # Fails when flux-core has a release that we do not follow yet: see docs/maintaining/flux-core.rst.
  new-release:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
        with:
          python-version-file: .python-version
      - name: The newest tag of flux-core
        run: python3 -m tests.parity.newest_release https://github.com/flux-framework/flux-core

  # Only informs: its failures show what the next release will change.
  latest-flux:
    runs-on: ubuntu-24.04
    continue-on-error: true
    container:
      # This tag follows the main branches of flux-core and flux-sched.
      image: fluxrm/flux-sched:bookworm
      options: --user root --init --privileged
    timeout-minutes: 90
    env:
      PYTEST_FLUX_SYSTEM: /usr/bin/flux
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - name: Packages and user namespaces
        run: bash .ci/prepare-runner
      - name: Python
        run: |
          python3 -m venv /opt/uv && /opt/uv/bin/pip install uv
          /opt/uv/bin/uv venv --seed .venv
          .venv/bin/pip install -e '.[test]'
      - name: Tests that need a real Flux
        run: .venv/bin/pytest -n logical -m "system_flux and not heavy and not soak"
