"""The warnings of `flux jobs` about options that it ignores."""

import io
import sys

from pytest_flux.embedded.commands.flux import main


def test_each_warning_is_printed_once(monkeypatch, capsys):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO()))
    main(["jobs", "--from-stdin", "-a", "--filter=run", "1"])
    errors = capsys.readouterr().err
    assert errors.count("ignoring -a") == errors.count("Filtering options ignored") == 1
