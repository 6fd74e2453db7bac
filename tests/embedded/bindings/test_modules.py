"""Broker modules in Python: the methods that every module has, and errors while a module is imported."""

import pytest

from pytest_flux.protocol.release import FOLLOWED, parse_release
from tests.embedded.bindings.sides import our_client

pytestmark = pytest.mark.slow


def test_a_module_answers_the_standard_methods(instance, tmp_path):
    if parse_release(instance.rpc("attr.get", {"name": "version"})["value"]) < parse_release(FOLLOWED):
        pytest.skip("older releases have other standard methods")
    (path := tmp_path / "plain.py").write_text("def mod_main(h, *args):\n    h.reactor_run()\n")
    instance.run(["flux", "module", "load", path], check=True)
    try:
        instance.rpc("plain.config-reload", {})
        assert instance.rpc("plain.rusage", {"who": "thread"})["maxrss"] > 0
    finally:
        instance.run(["flux", "module", "remove", "plain"], check=True)


def test_an_error_during_the_import_shows_its_cause(instance, tmp_path):
    (path := tmp_path / "broken.py").write_text("open('/no/such/settings')\n")
    code = "import sys, pytest_flux.embedded.bindings.module_loader as m; sys.exit(m._run(sys.argv[1], None, []))"
    done = our_client().run(instance, "-c", code, str(path))
    assert done.returncode != 0
    assert "/no/such/settings" in done.stdout
