"""Run each scenario as two consecutive tests, under combinations of features.

docs/maintaining/combinations.rst has the commands.
"""

import functools
import itertools
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from xml.etree import ElementTree

import pytest

import pytest_flux
from pytest_flux.instance.settings import MarkerKeywords
from pytest_flux.protocol import changes
from tests.capabilities import require
from tests.combinations import axes, rows
from tests.conftest import find_system_flux
from tests.login_node import with_system_socket
from tests.sampling import sample

WITH_FLUX = [pytest.mark.system_flux, pytest.mark.since(changes.FAKE_NODES)]
FILES = {
    "pytest.ini": "[pytest]\nflux_timeout = 30\nflux_stall_timeout = 40\n",
    ".coveragerc": "[run]\npatch = subprocess\n",
    "site.toml": '[[resource.config]]\nhosts = "node[1-3]"\ncores = "0-383"\n',
    "prolog.toml": 'job-manager.prolog.command = ["/site/prolog"]\npytest-flux.prolog = "0.1s"\n',
    "delays.toml": '[pytest-flux]\nstate-wait = "0.1s"\nqueue-wait = "0.2s"\nhousekeeping = "0.1s"\n',
}


@functools.cache
def rows_of(name):
    machine = {"machine": name}
    if count := os.environ.get("COMBINATIONS_RANDOM"):
        return rows.random_rows(machine, int(count), os.environ.get("COMBINATIONS_SEED", "1"), rows.ALL_AXES)
    return rows.with_bystanders([*rows.on_real_brokers(machine), *rows.all_pairs(machine)])


def parameters():
    for machine in axes.MACHINES:
        if machine == "no-flux":
            for number, row in enumerate(rows_of(machine)):
                # The rows with a bystander test ownership, which every change must pass.
                is_heavy = row["bystander"] == "nobody" and number % 10 != 0
                yield pytest.param(row, id=rows.name_of(row), marks=pytest.mark.heavy if is_heavy else ())
        elif find_system_flux().path is None:
            yield pytest.param(None, id=machine, marks=WITH_FLUX)
        else:
            for row in sample(rows_of(machine), one_in=5):
                yield pytest.param(row, id=rows.name_of(row), marks=WITH_FLUX)


@pytest.fixture(scope="module")
def earlier(tmp_path_factory):
    """A directory with the dump of an instance, and the id of its failed job."""
    directory = tmp_path_factory.mktemp("earlier")
    with pytest_flux.start(broker="embedded") as flux:
        flux.submit(["false"])
        (directory / "earlier.id").write_text(str(int(flux.wait_all()[0].id)))
        flux.dump(directory / "earlier.tar")
    return directory


@pytest.fixture(scope="module")
def installed_bindings(system_flux):
    """The directory with the bindings of the real Flux."""
    place = subprocess.check_output([system_flux, "config", "builtin", "python_path"], text=True).strip()
    environ = {**os.environ, "PYTHONPATH": place}
    if subprocess.run([sys.executable, "-c", "import _flux._core"], env=environ, capture_output=True).returncode:
        pytest.skip(f"this Python cannot load the bindings in {place}")
    return place


@pytest.fixture
def machine(row, request, monkeypatch, no_flux_on_path):
    monkeypatch.delenv("PYTHONPATH", raising=False)
    if row["run"] == "coverage":
        # Our own coverage run and that of the row cannot measure the same process.
        for name in ("COVERAGE_PROCESS_START", "COVERAGE_PROCESS_CONFIG", "COVERAGE_FILE"):
            monkeypatch.delenv(name, raising=False)
    if row["machine"] != "no-flux":
        monkeypatch.setenv("PATH", os.path.dirname(request.getfixturevalue("system_flux")), prepend=os.pathsep)
    if row["machine"] == "flux-bindings":
        monkeypatch.setenv("PYTHONPATH", request.getfixturevalue("installed_bindings"))
    if axes.has(row, client="bindings child executor") or row["run"] == "preimport":
        request.getfixturevalue("flux_python")
    if row["sandbox"] != "unconfined":
        require("bubblewrap")
    if row["client"] == "login" and shutil.which("bash") is None:
        pytest.skip("bash is not installed")


@pytest.fixture
def project(row, pytester, earlier):
    """Write the files of the inner session."""
    for name in ("suite.py", "bystanders.py", "clients.py", "scenarios.py", "service.py"):
        shutil.copy(Path(__file__).with_name(name), pytester.path)
    for name, text in FILES.items():
        (pytester.path / name).write_text(text)
    shutil.copy(earlier / "earlier.id", pytester.path)
    settings = {
        name: value for axis, values in axes.SETTINGS.items() for name, value in values.get(row[axis], {}).items()
    }
    # The path of pytester is too long for sockets.
    with tempfile.TemporaryDirectory(dir="/tmp") as here:
        shutil.copy(earlier / "earlier.tar", here)
        os.mkdir(f"{here}/state", 0o700)
        os.makedirs(f"{here}/work/logs")
        (pytester.path / "row.txt").write_text(repr((row, settings)).replace("{here}", here))
        yield
        assert not os.listdir(f"{here}/work/logs"), "a job has changed the original of a copy"


def run_as_job(arguments):
    """Run pytest in an enclosing instance, which must keep its other job and receive no more."""
    with pytest_flux.start(2) as enclosing:
        other = enclosing.submit(["sleep", "1000"])
        job = enclosing.submit([sys.executable, "-m", "pytest", *arguments], shell_options={"cpu-affinity": "off"})
        job.wait(timeout=200)
        assert (other.state, len(enclosing.jobs)) == ("RUN", 2)
        output = job.output()
        stdout, stderr = output.stdout.decode().splitlines(), output.stderr.decode().splitlines()
        return pytest.RunResult(job.returncode, stdout, stderr, 0)


def run_on_login_node(arguments):
    """Run pytest beside a system instance, which must keep its job and receive no more."""
    require("bubblewrap")
    outside = dict(os.environ)
    with pytest_flux.start(broker="embedded") as cluster:
        other = cluster.submit(["sleep", "1000"])
        command = [*with_system_socket(cluster.uri), sys.executable, "-m", "pytest", *arguments]
        done = subprocess.run(command, env=outside, capture_output=True, text=True, timeout=200)
        assert (other.state, len(cluster.jobs)) == ("RUN", 1)
        return pytest.RunResult(done.returncode, done.stdout.splitlines(), done.stderr.splitlines(), 0)


@pytest.mark.slow
@pytest.mark.usefixtures("machine", "project")
@pytest.mark.parametrize("row", list(parameters()))
def test_a_combination_of_features_has_the_expected_outcome(row, pytester, run_pytest):
    arguments = ["suite.py", "-rs", "--tb=short", "--junitxml=results.xml", *axes.RUNS[row["run"]]]
    arguments += axes.ENVIRONS[row["environ"]] + axes.ISOLATIONS[row["isolation"]]
    if row["fixture"] == "session":
        arguments.append("--flux-scope=session")
    if row["bystander"] == "on_demand":
        arguments.append("--flux-keep-programs")
    if row["bystander"] == "enclosing":
        result = run_as_job([*arguments, f"--basetemp={pytester.path}/tmp"])
    elif row["bystander"] == "cluster":
        result = run_on_login_node([*arguments, f"--basetemp={pytester.path}/tmp"])
    # Which bindings get loaded, and what coverage measures, depends on how the interpreter starts.
    elif row["machine"] == "flux-bindings" or row["run"] == "coverage":
        result = pytester.runpytest_subprocess(*arguments, timeout=200)
    else:
        result = run_pytest(*arguments)

    output = f"{result.stdout}\n{result.stderr}"
    assert "programs that were ended" not in output or row["scenario"] == "leftovers"
    if reason := axes.refusal(row):
        assert reason in output
        assert result.ret == pytest.ExitCode.USAGE_ERROR or not {"passed", "failed"} & result.parseoutcomes().keys()
    elif message := axes.FAILURES.get(row["scenario"]):
        result.assert_outcomes(failed=2)
        failures = ElementTree.parse("results.xml").iter("failure")
        assert [message in failure.get("message") for failure in failures] == [True, True]
    else:
        result.assert_outcomes(passed=2)
        assert result.ret == pytest.ExitCode.OK
        assert ("flux: bad days" in output) == (row["run"] == "bad_days")


def test_every_setting_is_on_an_axis_or_exempt():
    varied = {name for values in axes.SETTINGS.values() for settings in values.values() for name in settings}
    assert MarkerKeywords.__annotations__.keys() - varied == axes.EXEMPT.keys(), "see tests/combinations/axes.py"


def test_every_supported_pair_is_in_a_row():
    machine = {"machine": "no-flux"}
    covered = set().union(*map(rows.pairs_of, filter(rows.is_supported, rows.all_pairs(machine))))
    values = [(axis, value) for axis, values in axes.AXES.items() for value in values]
    pairs = [pair for pair in itertools.combinations(values, 2) if len(dict(pair)) == 2]
    assert {pair for pair in pairs if rows.is_supported({**machine, **dict(pair)})} == covered
