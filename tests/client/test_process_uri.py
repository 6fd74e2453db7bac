"""``flux uri pid:`` of a process that is starting an instance."""

import shlex

import pytest

from pytest_flux.client.process_uri import starts_instance
from pytest_flux.embedded.flux_script import flux_script, program_for
from tests.embedded.postmortem.instances import shell


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        ("/venv/bin/python3.14 -S /run/bin/flux start sleep inf", True),
        ("python /venv/bin/flux-start -s2", True),
        ("python -m pytest_flux.launcher.flux_start", True),
        ("flux -v broker", True),
        ("flux run flux start", False),
        ("man flux-start", False),
        ("python message-broker start", False),
    ],
)
def test_command_lines(command, expected):
    assert starts_instance(command.split()) == expected


@pytest.mark.parametrize(("command", "expected"), [("start", True), ("jobs", False)])
def test_a_flux_script_that_a_shell_starts(command, expected):
    # This path is too long for a shebang line.
    script = flux_script(f"/{'x' * 200}/python", program_for("run_linked", None)).decode()
    *python, _, _ = shlex.split(script.partition("\nexec ")[2])
    assert starts_instance([*python, "/run/bin/flux", command]) == expected


@pytest.mark.slow
def test_the_uri_is_that_of_the_new_instance(tmp_path):
    script = """
        for size in "" -s2; do
            flux start $size sleep 600 &
            uri=$(flux uri pid:$!)
            FLUX_URI=$uri flux getattr size
            FLUX_URI=$uri flux shutdown --quiet
            wait
        done
        flux start --misspelled 2>/dev/null &
        flux uri pid:$! || echo none
        FLUX_URI=$(flux uri pid:$$) flux getattr size
    """
    assert shell("-s3", script=script, cwd=tmp_path).stdout.split() == ["1", "2", "none", "3"]
