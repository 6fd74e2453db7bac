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
        # Not the samples of a plain `.ci/run`: all slow tests on both Pythons, and all lanes.
        steps: ["lint readme-3.14 readme-3.15 lanes", "3.14 slow", "3.15 slow"]
    runs-on: ubuntu-24.04
    # Longer than the limit of a step in `.ci/run`, so that a hang still gets its summary.
    timeout-minutes: 135
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
        with:
          python-version: |
            3.15
            3.14
      - name: Packages and user namespaces
        run: sudo bash .ci/prepare-runner
      - name: The checks that need no Flux
        run: bash .ci/run ${{ matrix.steps }}

  coverage:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
        with:
          python-version-file: .python-version
      - name: Packages and user namespaces
        run: sudo bash .ci/prepare-runner
      - name: Tests, measured
        run: |
          python3 -m pip install tox
          tox -e coverage

  windows:
    runs-on: windows-2025
    timeout-minutes: 15
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
        with:
          python-version-file: .python-version
      - name: Install from source
        run: python -m pip install '.[bindings,clock,faults,words]' pytest-xdist
      - name: Flux tests are skipped, and all others pass
        run: |
          cp tests/lanes/windows_suite.py "$RUNNER_TEMP/test_suite.py"
          cd "$RUNNER_TEMP"
          flux-start --version
          python -m pytest -Werror -rs -n2 test_suite.py

  # macOS is not supported. This job only shows how far the tutorial gets there.
  macos:
    runs-on: macos-15
    continue-on-error: true
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
      - uses: actions/setup-python@6d4fd22b20465ccc0f7354476588e8df7c9ca0e0 # v7.1.0
        with:
          python-version-file: .python-version
      - name: Install from source
        run: python -m pip install -e '.[test]'
      - name: The tutorial's instance
        run: flux-start -s2 flux run -N2 hostname
      - name: The tutorial's tests
        if: ${{ !cancelled() }}
        run: |
          mkdir "$RUNNER_TEMP/tutorial"
          python - "$RUNNER_TEMP/tutorial" <<'END'
          import pathlib, sys
          from tests.plugin.examples import write_snippets
          write_snippets(pathlib.Path("docs/tutorial.rst"), pathlib.Path(sys.argv[1]))
          END
          cd "$RUNNER_TEMP/tutorial"
          python -m pytest -ra --timeout=120

  with-flux:
    strategy:
      fail-fast: false
      matrix:
        image: ["flux-core:bookworm-v0.92.0", "flux-sched:bookworm-v0.58.0"]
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
          # The image's Python, for which its Flux is built, is too old for us.
          python3 -m venv /opt/uv && /opt/uv/bin/pip install uv
          /opt/uv/bin/uv venv --seed .venv
          .venv/bin/pip install -e '.[test]'
      - name: The quick tests, with a real Flux on PATH
        run: .venv/bin/pytest -n logical -m "not slow"
      - name: Slow tests that need a real Flux, such as the snippets of the manual
        run: .venv/bin/pytest -n logical -m "system_flux and slow and not soak"
