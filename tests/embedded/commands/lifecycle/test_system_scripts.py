"""`flux admin system-scripts` in cases that the comparison with flux-core (parity/test_edges.py) lacks."""

import errno
from unittest import mock

import pytest

from pytest_flux import FluxError
from pytest_flux.embedded.commands.lifecycle.system_scripts import system_scripts


@pytest.fixture
def listing(tmp_path, capsys):
    def listing(prolog, errnum):
        context, values = mock.MagicMock(), dict.fromkeys(("libexecdir", "confdir"), str(tmp_path))
        answers = [{"job-manager": {"prolog": prolog}}, FluxError(errnum), {"values": values}]
        context.open().__enter__().rpc().get.side_effect = answers
        system_scripts(mock.Mock(**{"has.return_value": False, "get.return_value": "never"}), context)
        return capsys.readouterr()

    return listing


def test_a_guest_assumes_that_the_plugin_is_loaded(listing):
    out, err = listing({"command": ["flux-imp", "run", "other"]}, errno.EPERM)
    assert out.startswith("▸ prolog: enabled (per-rank=false)\n  command: flux-imp run other\n")
    assert err.startswith("Warning: only instance owner can query")
    assert listing({"command": ["true"]}, errno.ENOENT).out.startswith("▸ prolog: configured but inactive\n")


def test_without_a_command_the_imp_runs_the_scripts(listing):
    assert listing({"per-rank": True}, errno.EPERM).out.count("(no scripts)") == 2
