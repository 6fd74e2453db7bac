"""A job in a Python that has nothing installed gets the bindings, the clock and its host name from pytest's."""

import shutil
import subprocess
import sys

import pytest

import pytest_flux

pytestmark = pytest.mark.usefixtures("flux_python")

USES_BINDINGS = """
import flux.job, flux.resource
from flux.constraint.parser import ConstraintParser

handle = flux.Flux()
jobid = flux.job.submit(handle, flux.job.JobspecV1.from_command(["true"]))
print(flux.job.result(handle, jobid).returncode, ConstraintParser().parse("host:a"), flux.__name__)
"""


def find_older_python():
    """The oldest supported one on PATH. A shim of pyenv may lead nowhere."""
    for minor in range(10, 14):
        for python in filter(None, (shutil.which(f"python3.{minor}", path=path) for path in (None, "/usr/bin"))):
            if subprocess.run([python, "-c", ""], capture_output=True).returncode == 0:
                return python
    return pytest.skip("no older Python: none of python3.10 to python3.13 is on PATH")


@pytest.fixture(scope="module", params=["older", "same"])
def empty(request, tmp_path_factory):
    """The Python of an empty environment."""
    place = tmp_path_factory.mktemp("empty")
    python = find_older_python() if request.param == "older" else sys.executable
    subprocess.run([python, "-m", "venv", "--without-pip", place], check=True)
    return place / "bin/python"


def output_of(instance, python, source):
    job = instance.submit([python, "-W", "error", "-c", source])
    job.check()
    return job.output(text=True).stdout


def test_import_flux(engine, empty):
    with pytest_flux.start(broker=engine, size=2) as instance:
        assert output_of(instance, empty, USES_BINDINGS) == "0 {'host': ['a']} flux\n"


@pytest.mark.slow
def test_other_packages_stay_hidden(empty):
    source = "import flux.job, importlib.util as util; print(util.find_spec('pytest'), util.find_spec('psutil'))"
    with pytest_flux.start(broker="embedded") as instance:
        assert output_of(instance, empty, source) == "None None\n"


@pytest.mark.slow
def test_the_output_of_flux_env_is_enough(empty):
    with pytest_flux.start(broker="embedded") as instance:
        script = (
            f'text=$(flux env); unset PYTHONPATH PYTEST_FLUX_LIBRARIES; eval "$text"; {empty} -c "import flux.job"'
        )
        assert instance.run(script).stderr == ""


@pytest.mark.slow
def test_the_clock_and_the_host_name(empty, tmp_path):
    source = """
import flux, socket, time
started = time.time()
time.sleep(7200)
print(round((time.time() - started) / 3600), socket.gethostname(), flux.Flux().attr_get("rank"))
"""
    (site := tmp_path / "site.toml").write_text('[[resource.config]]\nhosts = "node7"\ncores = "0"\n')
    instance = pytest_flux.start(broker="embedded", clock="manual", cluster=site)
    with instance, instance.clock.follow(processes=True):
        assert output_of(instance, empty, source) == "2 node7 0\n"


@pytest.mark.slow
def test_a_program_that_does_not_use_flux_borrows_nothing(empty):
    with pytest_flux.start(broker="embedded") as instance:
        assert output_of(instance, empty, "import importlib.util as util; print(util.find_spec('yaml'))") == "None\n"


@pytest.mark.slow
def test_a_directory_named_flux_does_not_hide_the_bindings(empty, tmp_path):
    (tmp_path / "flux").mkdir()
    with pytest_flux.start(broker="embedded") as instance:
        assert instance.run([empty, "-c", "import flux.job"], cwd=tmp_path).stderr == ""


EDITABLE = """
import sys
from importlib.machinery import PathFinder

class Finder:
    def find_spec(name, path, target=None):
        return PathFinder.find_spec(name, [{source!r}]) if name == {name!r} else None

sys.meta_path.append(Finder)
"""


@pytest.mark.slow
@pytest.mark.parametrize("is_editable", [False, True])
@pytest.mark.parametrize("name", ["flux", "yaml"])
def test_the_packages_of_the_environment_come_first(tmp_path, name, is_editable):
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path], check=True)
    [packages] = tmp_path.glob("lib/python*/site-packages")
    own = (tmp_path / "source" if is_editable else packages) / name
    own.mkdir(parents=True)
    (own / "__init__.py").write_text("safe_load = None")
    # This also shows that the environment's own sitecustomize runs.
    (packages / "sitecustomize.py").write_text(EDITABLE.format(source=str(tmp_path / "source"), name=name))
    source = f"import flux, importlib.util as util; print(*util.find_spec({name!r}).submodule_search_locations)"
    with pytest_flux.start(broker="embedded") as instance:
        assert output_of(instance, tmp_path / "bin/python", source) == f"{own}\n"


@pytest.mark.slow
def test_a_snapshot_does_not_show_where_the_bindings_are():
    with pytest_flux.start(broker="embedded") as instance:
        instance.run("flux run true", check=True)
        assert "env:" not in instance.jobs.summary(full=True)
