"""Lines of the submission commands that flux-core reads in its own way. Generated comparisons have found them."""

import json
import shlex

import pytest

import pytest_flux
from pytest_flux.embedded.commands.flux import main
from pytest_flux.environment import site_environ
from tests.findings.support import recorded

COMMANDS = ("alloc", "batch", "bulksubmit", "run", "submit")


@pytest.fixture
def dry_run(monkeypatch, capsys, tmp_path):
    """Run a line with --dry-run in a directory with job.sh. Return its exit code and its output."""

    def run(line, *, version="", directive=""):
        (tmp_path / "job.sh").write_text(f"#!/bin/sh\n#flux: {directive}\n")
        monkeypatch.setenv(site_environ.VERSION, version)
        command, *words = shlex.split(line)
        code = main([command, "--dry-run", *words])
        return code, "".join(capsys.readouterr())

    (tmp_path / "list.json").write_text("[1]")
    monkeypatch.chdir(tmp_path)
    return run


@pytest.fixture
def jobspec(dry_run):
    def read(line, **keywords):
        code, output = dry_run(line, **keywords)
        assert code == 0, output
        return json.loads(output)

    return read


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize(("bundle", "working"), [("-xN 2", "-x -N 2"), ("-uln 1", "-ul -n 1")])
def test_bundle_takes_no_value_from_the_next_word(dry_run, command, bundle, working):
    line = f"{command} {{}} job.sh ::: a"
    for version in ("", "0.87.0"):
        code, output = dry_run(line.format(bundle), version=version)
        assert code == 2
        assert f"expected one argument\nwrite {working}:" in output
    assert dry_run(line.format(working))[0] == 0
    assert dry_run(line.format(bundle.replace(" ", "")))[0] == 0
    assert dry_run(line.format(bundle), version="0.86.0") == dry_run(line.format(working), version="0.86.0")


def test_bundle_in_a_directive(dry_run):
    code, output = dry_run("batch job.sh", directive="-xN 2")
    assert code == 2
    assert "write -x -N 2:" in output
    assert "job.sh line 2" in output


def test_bundle_of_the_program(jobspec):
    assert jobspec("run echo -xN 2")["tasks"][0]["command"] == ["echo", "-xN", "2"]


def test_other_commands_take_such_bundles(monkeypatch):
    monkeypatch.setattr("pytest_flux.embedded.text_file.read_stdin", str)
    assert main(["jobs", "--from-stdin", "-no", "{id}"]) == 0


def test_rejection_has_the_working_spelling():
    with pytest_flux.start(broker="embedded") as flux:
        flux.run("flux alloc -xN 1 true")
        (rejection,) = flux.rejections
    assert "write -x -N 1:" in rejection.reason


@pytest.mark.slow
@pytest.mark.usefixtures("flux_python")
def test_bundle_at_an_older_site_with_plugins(tmp_path, monkeypatch):
    (tmp_path / "plugin.py").touch()
    monkeypatch.setenv("FLUX_CLI_PLUGINPATH", str(tmp_path))
    with pytest_flux.start(broker="embedded", conf={"pytest-flux": {"flux-version": "0.86.0"}}) as site:
        assert json.loads(site.run("flux run --dry-run -xN 2 app", check=True).stdout)["resources"][0]["count"] == 2


@pytest.mark.parametrize(
    "line",
    [
        "run -h",
        "run --help app",
        "run --help --wrong",
        "alloc -n two --help",
        "batch --conf=missing.toml --list-plugins",
        "alloc -n1 --broker-opts '-S a=1'",
        "alloc -n two -n 2",
        "bulksubmit -t {a} app ::: 1",
        "run --rlimit=/^c/ app",
        "run --begin-time=+ app",
        "submit --log=. app",
        "submit --cc=[] app",
        "alloc -n1 --conf=list.json",
        "alloc -N1 --conf=resource=1 --add-brokers=1",
    ],
)
def test_rejected(dry_run, line):
    assert dry_run(line)[0] != 0


@pytest.mark.parametrize(
    ("line", "version"),
    [("run --help", ""), ("run --help -n1 app", ""), ("run --help=resources-shape", ""), ("run -h", "0.79.0")],
)
def test_help(dry_run, line, version):
    code, output = dry_run(line, version=version)
    assert code == 0
    assert output.startswith("Usage: flux run")


def test_list_plugins_makes_no_job(dry_run):
    assert dry_run("run --list-plugins app") == dry_run("run --list-plugins")
    assert dry_run("run --list-plugins")[0] == 0


@pytest.mark.parametrize(
    ("line", "command"),
    [
        ("run -- app -- a", ["app", "--", "a"]),
        ("run -- -- app", ["--", "app"]),
        ("alloc -n1 -- -app", ["flux", "broker", "--", "-app"]),
    ],
)
def test_separator(jobspec, line, command):
    assert jobspec(line)["tasks"][0]["command"] == command


def test_overridden_argument_is_not_filled_in(dry_run):
    assert dry_run("bulksubmit -t {a} -t {} app ::: 1") == (0, "bulksubmit: submit -t1 app\n")


def test_template_is_shown(dry_run):
    assert dry_run("bulksubmit --output={{id}} app ::: 1") == (0, "bulksubmit: submit --output={{id}} app\n")


@pytest.mark.parametrize(
    ("line", "plain"),
    [
        ("run -t1_0s app", "run -t10s app"),
        ("run --signal=+10 app", "run --signal=10 app"),
        ("run --dependency=afterok:1#a app", "run --dependency=afterok:1 app"),
        ("run -N1,2 --resources-shape=slot/core app", "run --resources-shape=slot/core app"),
        ("alloc -N1 --add-brokers=-1", "alloc -N1"),
        (
            "alloc -N2 --add-brokers=1 --conf=resource.exclude=0",
            "alloc -N2 --add-brokers=1 --conf=resource.exclude=0-1",
        ),
        ("alloc -n1 --dump=a,b", "alloc -n1 --broker-opts=-Scontent.dump=a,b"),
        ("run --debug-emulate app", "run -o stop-tasks-in-exec app"),
    ],
)
def test_same_jobspec(jobspec, line, plain):
    assert jobspec(line) == jobspec(plain)


@pytest.mark.parametrize(("given", "name", "mode"), [("a:0o644", "a", 0o644), ("a:0", "a", 0), ("a:9", "a:9", 0o600)])
def test_mode_of_a_file(jobspec, given, name, mode):
    files = jobspec(f"run '--add-file={given}=text\\n' app")["attributes"]["system"]["files"]
    assert files[name]["mode"] == 0o100000 | mode


def test_empty_operator_is_not_a_property(jobspec):
    assert jobspec("run --requires=:a app")["attributes"]["system"]["constraints"] == {"": ["a"]}


@pytest.mark.parametrize("option", ["--add-file=job.sh", "--rlimit=core=17"])
def test_copies_lose_files_and_limits(jobspec, option):
    assert jobspec(f"submit --cc=1 {option} app") == jobspec("submit --cc=1 app")
    assert jobspec(f"submit --bcc=1 {option} app", version="0.83.0") == jobspec(
        f"submit {option} app", version="0.83.0"
    )


def test_lost_file_is_explained_once():
    with pytest_flux.start(broker="embedded") as flux, recorded() as found:
        done = flux.run(r"flux bulksubmit --wait --add-file='a=b\n' test -e {{tmpdir}}/a ::: 1 2")
    assert done.returncode == 1
    assert sum("ignore --add-file" in finding.fact for finding in found) == 1


def test_only_leading_properties_are_merged(jobspec):
    constraints = jobspec("run --requires='a b rank:0 c' app")["attributes"]["system"]["constraints"]
    assert constraints == {"and": [{"properties": ["a", "b"]}, {"ranks": ["0"]}, {"properties": ["c"]}]}
