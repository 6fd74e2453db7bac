name: ci

on:
  push:
    branches: [main]
  pull_request:
  # For release.yml.
  workflow_call:

permissions:
  contents: read

jobs:
  without-flux:
    strategy:
      fail-fast: false
      matrix:
        python: ["3.10", "3.11", "3.12", "3.13", "3.14", "3.15"]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: ${{ matrix.python }}
      - name: Packages and user namespaces
        run: sudo bash .ci/prepare-runner
      - name: All gates on one Python, and the tests on the others
        run: bash .ci/run ${{ matrix.python != '3.13' && 'tests' || '' }}

  coverage:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: "3.13"
      - name: Packages and user namespaces
        run: sudo bash .ci/prepare-runner
      - name: Tests, measured
        run: |
          python3 -m pip install tox
          tox -e coverage

  oldest-versions:
    runs-on: ubuntu-24.04
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - uses: actions/setup-python@5fda3b95a4ea91299a34e894583c3862153e4b97 # v7.0.0
        with:
          python-version: "3.10"
      - name: Packages and user namespaces
        run: sudo bash .ci/prepare-runner
      - name: pytest 7.0, pluggy 1.2, pytest-xdist 2.5
        run: |
          python3 -m pip install tox
          tox -e oldest

  with-flux:
    strategy:
      fail-fast: false
      matrix:
        image: ["flux-core:bookworm-v0.88.0", "flux-sched:bookworm-v0.54.0"]
    runs-on: ubuntu-24.04
    container:
      image: fluxrm/${{ matrix.image }}
      # Without --privileged, Docker denies bubblewrap its namespaces and mounts.
      options: --user root --init --privileged
    timeout-minutes: 60
    env:
      PYTEST_FLUX_SYSTEM: /usr/bin/flux
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - name: Packages and user namespaces
        run: bash .ci/prepare-runner
      - name: Python
        run: |
          apt-get -qq update
          apt-get -qq install -y --no-install-recommends python3-venv
          python3 -m venv .venv
          .venv/bin/pip install -e '.[test]'
      - name: The quick tests, with a real Flux on PATH
        run: .venv/bin/pytest -n logical -m "not slow"
      - name: Slow tests that need a real Flux, such as the snippets of the manual
        run: .venv/bin/pytest -n logical -m "system_flux and slow and not soak"
