"""`flux job-validator` and `flux job-frobnicator`."""

import json
import os

import pytest

import pytest_flux
from pytest_flux.embedded.commands.flux import main
from pytest_flux.embedded.commands.programs import ingest
from pytest_flux.environment.bindings_remedy import install_command

PLUGIN = """
from flux.job.frobnicator import FrobnicatorPlugin
from flux.job.validator import ValidatorPlugin

class Validator(ValidatorPlugin):
    def __init__(self, parser):
        parser.add_argument("--most", type=int, default=1)

    def configure(self, args):
        self.most = args.most

    def validate(self, job):
        if job.jobspec["resources"][0]["count"] > self.most:
            return 22, "too wide"

class Frobnicator(FrobnicatorPlugin):
    def frob(self, jobspec, userid, urgency, flags):
        jobspec.setattr("user.seen", [userid, urgency, flags])
"""


@pytest.mark.slow
@pytest.mark.usefixtures("flux_python")
def test_plugins(engine, tmp_path):
    plugin = tmp_path / "site.py"
    plugin.write_text(PLUGIN)
    with pytest_flux.start(broker=engine) as flux:
        narrow, wide = (flux.run(f"flux run --dry-run -n{count} true", check=True).stdout for count in (1, 2))
        job = json.dumps({"jobspec": json.loads(wide), "userid": 7, "urgency": 3, "flags": 4}) + "\n"

        def run(command, text):
            done = flux.run(f"flux job-{command} --plugins={plugin}", input=text)
            return done.returncode, [json.loads(line) for line in done.stdout.splitlines()] or done.stderr

        accepted, rejected = {"errnum": 0}, {"errnum": 22, "errstr": "too wide"}
        assert run("validator --jobspec-only", wide + narrow) == (1, [rejected, accepted])
        assert run("validator --jobspec-only --most=2", wide) == (0, [accepted])
        assert run("validator", job) == (0, [rejected])
        assert run("validator --plugins=absent", job) == (
            1,
            "flux-job-validator: CRITICAL: validator plugin 'absent' not found\n",
        )
        for command, text, seen in (
            ("frobnicator", job, [7, 3, 4]),
            ("frobnicator --jobspec-only", wide, [os.getuid(), 16, 0]),
        ):
            code, [answer] = run(command, text)
            assert (code, answer["data"]["attributes"]["user"]["seen"]) == (0, seen)
        assert run("frobnicator", wide) == (1, "flux-job-frobnicator: CRITICAL: missing key jobspec in input\n")
        assert "\nfeasibility " in flux.run("flux job-validator --list-plugins", check=True).stdout
        assert "--most" in flux.run(f"flux job-validator --plugins={plugin} --help", check=True).stdout


@pytest.mark.usefixtures("no_flux_on_path")
def test_without_the_bindings(monkeypatch, capsys):
    monkeypatch.setattr(ingest, "has_bindings", lambda: False)
    assert main(["job-validator", "--jobspec-only"]) == 1
    assert install_command() in capsys.readouterr().err
