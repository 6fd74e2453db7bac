"""The plugin never forks pytest's process, which may have threads. Python warns about that."""

import pytest

LIKE_CONDA = """
import os, sys

spawn, forks = os.posix_spawn, []

def posix_spawn(*arguments, **options):
    if options.get("setsid"):
        raise NotImplementedError("posix_spawn: setsid unavailable on this platform")
    return spawn(*arguments, **options)

os.posix_spawn = posix_spawn
os.register_at_fork(before=lambda: forks.append(True))

import pytest
sys.exit(pytest.main(["-p", "pytest_flux.plugin", "--flux-broker=embedded"]) or len(forks))
"""


@pytest.mark.slow
def test_python_whose_posix_spawn_cannot_start_a_session(pytester, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makepyfile("def test(flux_instance): flux_instance.run('flux run true', check=True)")
    assert pytester.runpython_c(LIKE_CONDA).ret == 0
