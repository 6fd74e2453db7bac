"""The start of the inner test modules that hide the errors of commands and requests."""

PRELUDE = """
import contextlib, os, subprocess, sys, time
import pytest, pytest_flux

def quiet(*words, **options):
    return subprocess.run(["flux", *words], capture_output=True, **options).returncode

@pytest.fixture
def site(flux_instance, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with flux_instance.environ():
        yield flux_instance
"""
