"""The manual states the value of every limit that can reject a user's input, and so do the errors."""

import re
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.embedded.commands.flux import main
from pytest_flux.protocol import limits

UNITS = {"": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
NEVER_REJECT = {"UNREAD_IN_MEMORY", "UNREAD_OF_PEER"}


def test_every_limit_is_in_the_manual():
    page = (Path(__file__).parents[2] / "docs/sizes.rst").read_text(encoding="utf-8").replace(",", "")
    stated = {int(number) * UNITS[unit] for number, unit in re.findall(r"(\d+)\s*([KMG]iB)?", page)}
    missing = {name for name, value in vars(limits).items() if type(value) is int and value not in stated}
    assert missing <= NEVER_REJECT


@pytest.mark.parametrize(
    ("entry", "limit"),
    [
        ('hosts = "n1"\ncores = "0-70000"', "65535"),
        ('hosts = "n1"\ncores = "0"\ngpus = "70000"', "65535"),
        (f'hosts = "{"n" * 300}"\ncores = "0"', "255 characters"),
    ],
    ids=["cores", "gpus", "host name"],
)
def test_the_error_about_a_site_names_the_limit(entry, limit, tmp_path):
    (tmp_path / "site.toml").write_text(f"[[resource.config]]\n{entry}\n")
    with pytest.raises(pytest_flux.PytestFluxError, match=limit):
        pytest_flux.start(broker="embedded", cluster=tmp_path / "site.toml")


def test_the_error_of_a_command_names_the_limit(monkeypatch, capfd):
    commands = {
        "R encode -r 0-200000": "limit of 131072",
        "R encode -H n[1-200000]": "limit of 131072",
        "hostlist n[1-2000000]": "limit of 1048576",
        "submit --cc=1-2000000 true": "limit of 1048576",
        "exec -r 0-2000000 true": "limit of 1048576",
        f"kvs put {'a.' * 210}b=1": "more than 200 levels",
        # Malformed input keeps the message of flux-core.
        "R encode -r 1-0": "Failed to decode ranks='1-0' as idset\n",
    }
    with pytest_flux.start(broker="embedded") as flux:
        monkeypatch.setenv("FLUX_URI", flux.uri)
        for command, text in commands.items():
            assert main(command.split()) == 1
            assert text in capfd.readouterr().err
