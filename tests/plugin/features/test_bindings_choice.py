"""Which module a process gets below `import flux` on a machine where Flux's C module can be loaded."""

from __future__ import annotations

import shutil
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux import bindings
from pytest_flux.protocol import changes

IMPORT = "import flux, flux.job\n"
HEAD = """
import os, sys, time, pytest

def loaded():
    return "c" if sys.modules["_flux._core"].__file__.endswith(".so") else "ours"

def run_job(seconds):
    import flux, flux.job
    handle, spec = flux.Flux(), flux.job.JobspecV1.from_command(["sleep", str(seconds)])
    spec.environment = dict(os.environ)
    assert flux.job.result(handle, flux.job.submit(handle, spec)).result == "COMPLETED"
"""
CLOCK = """
@pytest.mark.flux(clock="manual")
def test_clock(flux_instance):
    with flux_instance.environ(), flux_instance.clock.follow():
        import flux
        run_job(7200)
"""
GUEST = """
@pytest.mark.flux(role="guest")
def test_guest(flux_instance):
    with flux_instance.environ():
        import flux
        run_job(0)
"""
UNRELATED = """
@pytest.mark.flux(clock="manual")
def test_unrelated(flux_instance):
    with flux_instance.environ(), flux_instance.clock.follow():
        time.sleep(7200)
"""
REAL_ONLY = """
@pytest.mark.flux(broker="system", findings="ignore:marker-without-instance")
def test_real_only():
    pass
"""
CARELESS = """
@pytest.mark.flux(clock="manual")
def test_executor(flux_instance, flux_executor):
    with flux_instance.clock.follow():
        flux_executor.submit(flux.job.JobspecV1.from_command(["true"])).result()

@pytest.mark.flux(role="guest")
def test_swallows_the_error(flux_instance):
    with flux_instance.environ(), pytest.raises(Exception):
        flux.Flux()

@pytest.mark.flux(role="guest")
def test_needs_no_broker(flux_instance):
    with flux_instance.environ():
        assert flux.Flux("loop://").attr_get("size") == "1"
"""
WHICH = "import flux, _flux._core as core; flux.Flux(); print('c' if core.__file__.endswith('.so') else 'ours')"


def plain(expected):
    return f"def test_plain(flux_instance):\n    flux_instance.handle()\n    assert loaded() == {expected!r}\n"


@pytest.fixture(scope="module")
def imitation(tmp_path_factory, flux_python):
    """The bindings of an installed Flux, for machines without one: the replacement under the name of a C module."""
    root = tmp_path_factory.mktemp("installed")
    shutil.copytree(Path(find_spec("flux").origin).parent, root / "flux")
    shutil.copytree(Path(bindings.directory(), "_flux"), root / "_flux")
    (root / "_flux/__init__.py").write_text("")
    with (root / "_flux/_core.py").open("a") as file:
        file.write("__file__ += '.so'\n")
    return root


@pytest.fixture(
    params=["imitation", *(pytest.param(way, marks=pytest.mark.system_flux) for way in ("PYTHONPATH", "wheel"))]
)
def loadable(request, monkeypatch, flux_python):
    if request.param == "imitation":
        monkeypatch.setenv("PYTHONPATH", str(request.getfixturevalue("imitation")))
        return request.param
    prefix = Path(request.getfixturevalue("system_flux")).parents[1]
    monkeypatch.setenv("PATH", str(prefix / "bin"), prepend=":")
    if request.param == "wheel":
        monkeypatch.setenv("LD_LIBRARY_PATH", str(prefix / "lib"))
    else:
        monkeypatch.setenv("PYTHONPATH", f"{prefix}/lib/flux/python3.{sys.version_info.minor}")
    if subprocess.run([sys.executable, "-c", "import flux"], check=False).returncode:
        pytest.skip("this Python cannot load the C module")
    return request.param


@pytest.fixture
def run(pytester, run_pytest, loadable):
    def run_module(source, *arguments):
        pytester.makepyfile(test_it=HEAD + source)
        # Only a new process reads LD_LIBRARY_PATH.
        return (pytester.runpytest_subprocess if loadable == "wheel" else run_pytest)(*arguments)

    return run_module


SUITES = {
    "option, at collection": (IMPORT + plain("ours") + CLOCK + GUEST, "--flux-bindings"),
    "option, in a test": (plain("ours"), "--flux-bindings"),
    "option, tests for real brokers": (plain("c") + REAL_ONLY, "--flux-bindings"),
    "option, tests for both": (plain("ours") + REAL_ONLY + GUEST, "--flux-bindings"),
    "option, real run": (IMPORT + "def test_it(): assert loaded() == 'c'", "--flux-bindings --flux-broker=system"),
    "a later test needs ours": (plain("ours") + GUEST, ""),
    "no test needs ours": (plain("c") + UNRELATED, ""),
    "factory": (
        "def test_it(flux_instance_factory): flux_instance_factory(clock='auto').handle()\n" + plain("ours"),
        "",
    ),
}


@pytest.mark.slow
@pytest.mark.since(changes.PYPI_BINDINGS)
@pytest.mark.parametrize("suite", SUITES)
def test_choice_of_pytest(run, suite):
    source, arguments = SUITES[suite]
    run(source, *arguments.split()).assert_outcomes(passed=source.count("def test_"))


LIST_PROCESSES = """
@pytest.mark.flux(broker="embedded")
def test_it(flux_instance):
    import flux.subprocess
    flux_instance.run("flux exec -r0 --bg --label=nap sleep 60", check=True)
    assert loaded() == "c"
    assert flux.subprocess.list(flux.Flux()).get_processes()[-1].label == "nap"
"""


@pytest.mark.slow
@pytest.mark.since(changes.PYPI_BINDINGS)
@pytest.mark.parametrize("first", ["", IMPORT], ids=["in a test", "at collection"])
def test_the_c_module_lists_the_processes_of_a_newer_broker(run, first):
    run(first + LIST_PROCESSES).assert_outcomes(passed=1)


@pytest.mark.slow
def test_an_attached_run_keeps_the_c_module(run, pytester):
    pytester.makeconftest(IMPORT)
    with pytest_flux.start() as instance:
        run(plain("c"), "--flux-bindings", f"--flux-uri={instance.uri}").assert_outcomes(passed=1)


@pytest.mark.slow
@pytest.mark.since(changes.PYPI_BINDINGS)
def test_a_test_that_the_c_module_cannot_serve_names_the_option(run):
    result = run(IMPORT + CLOCK + GUEST + CARELESS + UNRELATED + plain("c"), "--tb=short", "-rN")
    result.assert_outcomes(failed=4, passed=3)
    purposes = ["follow a virtual clock", "connect as a guest"] * 2
    result.stdout.fnmatch_lines([f"E *cannot {purpose}; run pytest with --flux-bindings" for purpose in purposes])


@pytest.mark.slow
@pytest.mark.since(changes.PYPI_BINDINGS)
@pytest.mark.parametrize(
    ("settings", "expected"),
    [({"broker": "embedded"}, "c"), ({"clock": "manual"}, "ours"), ({"role": "guest"}, "ours")],
)
def test_choice_of_children_and_jobs(loadable, settings, expected):
    command = [sys.executable, "-c", WHICH]
    with pytest_flux.start(**settings) as instance:
        assert instance.run(command, check=True).stdout == f"{expected}\n"
        assert instance.submit(command).output(text=True).stdout == f"{expected}\n"


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({"PYTEST_FLUX_BINDINGS": "replacement"}, "_core.py\n"),
        ({"PYTEST_FLUX_BINDINGS": "installed", "PYTEST_FLUX_CLOCK": "/clock"}, ".so\n"),
        ({"PYTEST_FLUX_BINDINGS": "c"}, "invalid PYTEST_FLUX_BINDINGS='c'; valid values: installed, replacement\n"),
        # The imitation reports the site's version as its own.
        ({"PYTEST_FLUX_SITE_VERSION": "0.82.0"}, "_core.py\n"),
        ({"PYTEST_FLUX_SITE_VERSION": "0.81.0"}, ".so\n"),
    ],
)
def test_the_variable_and_old_bindings(imitation, variables, expected):
    environ = {"PYTHONPATH": f"{bindings.directory()}:{imitation}", **variables}
    command = [sys.executable, "-c", "from _flux import _core; print(_core.__file__)"]
    done = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)
    assert (done.stdout + done.stderr).endswith(expected)


def test_follow_ignores_a_library_without_a_namespace(monkeypatch):
    class Library:
        __slots__ = ()

        def __getattr__(self, name):
            raise TypeError("ctype 'va_list' has incomplete type") if name == "__dict__" else AttributeError(name)

    with pytest_flux.start(clock="manual") as instance, monkeypatch.context() as patch:
        patch.setitem(sys.modules, "cffi_library", Library())
        with instance.clock.follow():
            assert instance.submit_mock("2h").wait().status == "COMPLETED"


@pytest.mark.since(changes.PYPI_BINDINGS)
def test_the_replacement_borrows_the_words_of_the_c_module(run, loadable):
    if loadable == "imitation":
        pytest.skip("only a real C module has the list of words")
    source = """
sys.modules["mnemonicode"] = None
from flux.job import JobID

def test_words():
    words = "reform-remote-galileo--heart-package-academy"
    assert (loaded(), JobID(words), JobID(6731191091817518).words) == ("ours", 6731191091817518, words)
    with pytest.raises(ValueError):
        JobID(words.replace("heart", "xyzzy"))
"""
    run(source, "--flux-bindings").assert_outcomes(passed=1)
