"""Commands follow the release that a site declares."""

import ast
import json
import os
import re
import subprocess

import pytest

import pytest_flux
from pytest_flux.embedded import pedantic
from pytest_flux.embedded.commands.flux import main
from pytest_flux.environment import site_environ
from pytest_flux.protocol import changes
from pytest_flux.protocol.release import FOLLOWED, parse_release
from tests.embedded.pedantic.printed import find_reports


@pytest.fixture
def flux(monkeypatch, capsys):
    """Run a command for a version, and return its exit code, its output and its reports."""

    def run(version, command):
        reports = []
        monkeypatch.setattr(pedantic, "report", lambda text, *_: reports.append(text))
        monkeypatch.setenv(site_environ.VERSION, version)
        code = main(command.split())
        return code, "".join(capsys.readouterr()), reports

    monkeypatch.setattr(pedantic, "relied_on", set())
    monkeypatch.setattr("pytest_flux.embedded.text_file.read_stdin", str)
    return run


@pytest.mark.parametrize(
    ("short", "full"),
    [
        ("run --dry --time=30 app --time 1", "run --dry-run --time-limit=30 app --time 1"),
        ("submit --dry --time 30 --excl --node 1 app", "submit --dry-run -t30 -xN1 app"),
        ("run --dry --cores=2 --req=a app", "run --dry-run --cores=2 --requires=a app"),
        ("alloc --dry -n1 --cores=2 --du x --broker=-v", "alloc --dry-run -n1 -c2 --dump=x --broker-opts=-v"),
        ("jobs --from-stdin --form={name}", "jobs --from-stdin --format={name}"),
    ],
)
def test_abbreviations(flux, short, full):
    assert flux("0.86.0", short) == (0, flux("0.86.0", full)[1], [])
    for version in ("0.87.0", ""):
        code, output, _ = flux(version, short)
        assert code == 2
        assert "reject abbreviations" in output


def test_ambiguity_depends_on_the_options_of_the_release(flux):
    command = "run --dry --re=a app"
    assert flux("0.84.0", command)[0] == 0
    code, output, _ = flux("0.85.0", command)
    assert code == 2
    assert "ambiguous option: --re=a could match --requires, --resources-shape, --resources-json" in output


@pytest.mark.parametrize(
    ("version", "command", "count"),
    [("0.85.0", "app --res 1", 1), ("0.85.0", "-- app --res 1", 0), ("0.84.0", "app --res", 0), ("", "app --res", 0)],
)
def test_an_ambiguous_argument_is_only_reported(flux, monkeypatch, version, command, count):
    monkeypatch.setenv(pedantic.VARIABLE, "1")
    code, _, reports = flux(version, f"run --dry {command}")
    assert (code, len(reports)) == (0, count)


@pytest.mark.parametrize(
    ("command", "feature"),
    [
        ("run --dry --resources-shape=slot/core app", "--resources-shape"),
        ("run --dry --dependency=afterstart:1 app", "--dependency=afterstart"),
        ("jobs --from-stdin -w80", "--width"),
        ("jobs --from-stdin -o {t_sched:>9}", "{t_sched}"),
        ("jobs --from-stdin --sort=-t_priority", "{t_priority}"),
    ],
)
def test_later_features(flux, command, feature):
    since = changes.COMMAND_LINE[feature].since
    message = f"{feature} needs flux-core {since}, but the site has 0.78.0"
    code, output, _ = flux("0.78.0", command)
    assert code != 0
    assert message in output
    assert flux(f"{since}.0", command)[0] == 0


def old_site():
    return pytest_flux.start(broker="embedded", pedantic=True, conf={"pytest-flux": {"flux-version": "0.80.0"}})


def test_job_cancel_exists_before_0_79():
    with pytest_flux.start(broker="embedded", conf={"pytest-flux": {"flux-version": "0.78.0"}}) as site:
        job = site.submit(["true"], urgency=0)
        site.run(f"flux job cancel {job}", check=True)
        assert (job.wait(), find_reports(site.log)) == ("CANCELED", [])


def test_directives_and_steps(tmp_path):
    (tmp_path / "job.sh").write_text("#!/bin/sh\n#flux: -n1 --time=30\nflux run --time=1 echo --task 1\n")
    with old_site() as site:
        site.run("flux job status $(flux batch job.sh)", cwd=tmp_path, check=True)
        (report,) = find_reports(site.log)
    assert "flux-core 0.80.0 may reject the argument --task" in report


@pytest.mark.slow
@pytest.mark.usefixtures("flux_python")
def test_abbreviations_with_submission_plugins(tmp_path, monkeypatch):
    (tmp_path / "plugin.py").touch()
    monkeypatch.setenv("FLUX_CLI_PLUGINPATH", str(tmp_path))
    with old_site() as site:
        jobspec = json.loads(site.run("flux run --dry --req a --time 30 app", check=True).stdout)
    assert jobspec["attributes"]["system"]["duration"] == 1800


_CLONE = os.environ.get("UPSTREAM_CLONE")
_PACKAGE = "src/bindings/python/flux"


def _source(release, *paths):
    command = ["git", "-C", _CLONE, "grep", "-h", "", f"v{release}.0", "--", *paths]
    return subprocess.run(command, capture_output=True, text=True).stdout


def _features(release):
    """The long options, dependency schemes and format fields in the source of a release."""
    modules = [f"{_PACKAGE}/cli/{name}.py" for name in ("base", "alloc", "batch", "bulksubmit", "run", "submit")]
    for node in ast.walk(ast.parse(_source(release, *modules, "src/cmd/flux-jobs.py", f"{_PACKAGE}/job/info.py"))):
        match node:
            case ast.Call(func=ast.Attribute(attr="add_argument")):
                yield from re.findall(r"'(--[\w-]+)'", ast.unparse(node))
            case ast.Assign(targets=[ast.Name(id="headings")], value=ast.Dict(keys=keys)):
                yield from (f"{{{key.value}}}" for key in keys)
    for plugin in _source(release, f"{_PACKAGE}/cli/plugins").split('prefix="')[1:]:
        prefix = plugin.partition('"')[0]
        yield from (f"--{prefix}-{name}" for name in re.findall(r'add_option\(\s*"--([\w-]+)', plugin))
    manager = _source(release, "src/modules/job-manager/plugins")
    yield from (f"--dependency={scheme}" for scheme in re.findall(r'"job\.dependency\.([\w-]+)"', manager))
    # Older releases leave this option to argparse.
    yield "--help"


@pytest.mark.slow
@pytest.mark.skipif(not _CLONE, reason="UPSTREAM_CLONE must name a clone of flux-core with its tags")
@pytest.mark.tools
def test_the_table_matches_the_tags():
    releases = [f"0.{minor}" for minor in range(69, parse_release(FOLLOWED)[1] + 1)]
    known, added = set(_features(releases[0])), {}
    for release in releases[1:]:
        features = set(_features(release))
        assert known <= features, release
        added |= dict.fromkeys(features - known, release)
        known = features
    assert added == {spelling: change.since for spelling, change in changes.COMMAND_LINE.items()}
    strict = [release for release in releases if "allow_abbrev" in _source(release, f"{_PACKAGE}/cli")]
    assert strict[0] == changes.NO_ABBREVIATIONS.since
