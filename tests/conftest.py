"""The engines that tests run on, and an environment that knows of no instance around us."""

from __future__ import annotations

import functools
import gc
import math
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

import hypothesis
import pytest

import pytest_flux.bindings
from pytest_flux.embedded.broker.resource import cgroup
from pytest_flux.environment import user_coverage
from pytest_flux.protocol.changes import Change
from pytest_flux.protocol.release import parse_release
from pytest_flux.system.optional_features import allowed_cpus
from tests.capabilities import require
from tests.warm import Template

# How long an example takes says something about the machine; time is looked at in benchmarks/.
hypothesis.settings.register_profile(
    "quick", max_examples=50, derandomize=True, deadline=None, suppress_health_check=[hypothesis.HealthCheck.too_slow]
)
hypothesis.settings.load_profile("quick")

VARIABLE = "PYTEST_FLUX_SYSTEM"
"""Names the `flux` command of the real Flux to test with, where it is not on PATH."""

MAX_WORKERS = 16
"""For ``-n logical``. Each worker collects all tests, so more would mainly take memory."""


class SystemFlux(NamedTuple):
    """Where a real Flux is, or why there is none."""

    path: str | None
    reason: str


@functools.cache
def find_system_flux() -> SystemFlux:
    """Look for a real Flux, once. What is not one: the command that embedded instances have on their PATH."""
    named = os.environ.get(VARIABLE)
    if named:
        if os.path.isfile(named) and os.access(named, os.X_OK):
            return SystemFlux(os.path.abspath(named), "")
        raise pytest.UsageError(f"{VARIABLE}={named}: not an executable file")
    search = os.environ.get("PATH", os.defpath)
    package = os.path.dirname(os.path.abspath(pytest_flux.__file__))
    places = [place for place in search.split(os.pathsep) if not os.path.abspath(place).startswith(package)]
    path = shutil.which("flux", path=os.pathsep.join(places))
    reason = f"no real Flux: {VARIABLE} is not set, and no `flux` is on PATH"
    return SystemFlux(path, "" if path else reason)


_RETRYING = ("flaky", "pytest-retry")
WITHOUT_RETRIES = " ".join(f"-p no:{name}" for name in _RETRYING)
"""Options for an inner session with all other plugins. These two conflict, with pytest-rerunfailures too."""

LEFT_OUT = (
    *("anyio", "asyncio", "html", "html_fixtures", "hypothesispytest", "metadata", "platformdirs", "pytest_cov"),
    *("randomly", "rerunfailures", "timeout", "fakefs", "pytest-subprocess", "socket", *_RETRYING),
)
"""Plugins that inner sessions of pytest do without, unless they ask for one with `-p`: half of a start is theirs."""

_OPTIONS = " ".join(f"-p no:{name}" for name in LEFT_OUT)


@pytest.fixture
def pytester(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> pytest.Pytester:
    """pytest's own, whose sessions start sooner and run tests in their order."""
    monkeypatch.setenv("PYTEST_ADDOPTS", _OPTIONS)
    return pytester


@pytest.fixture(scope="session")
def template(no_leaks_of_the_session: None) -> Iterator[Template]:
    """What inner sessions are forked from."""
    template = Template(_OPTIONS)
    yield template
    template.close()


@pytest.fixture
def run_pytest(pytester: pytest.Pytester, template: Template) -> Callable[..., pytest.RunResult]:
    """Run pytest in the directory of `pytester`, in a process of its own: ``run_pytest(*arguments)``."""

    def run(*arguments: str) -> pytest.RunResult:
        base = tempfile.mkdtemp(prefix="runpytest-", dir=pytester.path)
        return template.run([f"--basetemp={base}", *arguments], pytester.path)

    return run


@pytest.hookimpl(trylast=True)
def pytest_configure() -> None:
    find_system_flux()
    # Tests read the output of their programs, which must be formatted for a pipe rather than for our terminal.
    for name in ("COLUMNS", "LINES", "FORCE_COLOR", "NO_COLOR", "PY_COLORS", "PYTHON_COLORS", "CLICOLOR_FORCE"):
        os.environ.pop(name, None)
        os.unsetenv(name)  # readline exports the terminal's size without telling os.environ
    # For the sessions that tests start without `pytester`.
    os.environ["PYTEST_ADDOPTS"] = f"{os.environ.get('PYTEST_ADDOPTS', '')} {WITHOUT_RETRIES}"
    # Whether the tests are started by a launcher or inside of an instance must not show in their results.
    for name in list(os.environ):
        if name.startswith(("FLUX_", "PMI_", "PMIX_", "SLURM_")):
            del os.environ[name]


@pytest.hookimpl(optionalhook=True, tryfirst=True)
def pytest_xdist_auto_num_workers() -> int:
    """pytest-xdist counts all CPUs of the machine, even if a container or a batch job may use only one."""
    usable = min(len(allowed_cpus()), math.ceil(cgroup.processors() or MAX_WORKERS))
    workers = min(math.ceil(usable * float(os.environ.pop("WORKERS_PER_CPU", "1"))), MAX_WORKERS)
    return int(os.environ.pop("PYTEST_XDIST_AUTO_NUM_WORKERS", workers))


def pytest_itemcollected(item: pytest.Item) -> None:
    if item.get_closest_marker("forks"):
        item.add_marker(pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning"))


@pytest.hookimpl(hookwrapper=True)
def pytest_collection() -> Iterator[None]:
    """Hide the collected tests from the garbage collector and from follow(), which both visit the whole heap."""
    # The first property test asks the collector who refers to Hypothesis's generator, and warns if that is hidden.
    hypothesis.given(hypothesis.strategies.none())(lambda _: None)()
    gc.disable()
    yield
    gc.collect()
    gc.freeze()
    gc.enable()


@pytest.fixture
def whole_heap() -> Iterator[None]:
    """Let follow() find the objects that were created during collection, as it does in a user's session."""
    gc.unfreeze()
    yield
    gc.collect()
    gc.freeze()


def pytest_runtest_setup(item: pytest.Item) -> None:
    for marker in item.iter_markers("needs"):
        require(marker.args[0])
    flux = find_system_flux()
    if flux.path is None and item.get_closest_marker("system_flux") is not None:
        pytest.skip(flux.reason)
    if item.get_closest_marker("system_flux") is not None:
        for marker in item.iter_markers("since"):
            (change,) = marker.args
            if not system_has(change):
                pytest.skip(f"needs flux-core {change.since}, and this is {system_version()}: {change.title}")


def system_has(change: Change) -> bool:
    """Whether the release of the real Flux has a change."""
    return change.is_in(parse_release(system_version()))


@functools.cache
def system_version() -> str:
    """The version of the real Flux."""
    flux = find_system_flux().path
    assert flux is not None
    # The command would also ask the broker at this address, which may be that of a stopped instance.
    environ = {name: value for name, value in os.environ.items() if name != "FLUX_URI"}
    return subprocess.check_output([flux, "version"], env=environ, text=True).split()[1]


@pytest.fixture(scope="session")
def system_flux() -> str:
    """The path of a real `flux` command; skips where there is none."""
    flux = find_system_flux()
    if flux.path is None:
        pytest.skip(flux.reason)
    return flux.path


@pytest.fixture
def no_coverage(monkeypatch):
    """Keep `tox -e coverage` out of the test's programs, in which it imports modules and writes a file at exit."""
    for name in user_coverage.VARIABLES:
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def no_flux_on_path(tmp_path_factory, monkeypatch):
    """Hide an installed `flux`, to which embedded instances pass on what they cannot do themselves."""
    places = os.environ.get("PATH", os.defpath).split(os.pathsep)
    for number, place in enumerate(places):
        if shutil.which("flux", path=place):
            # The directory may be /usr/bin, so keep its other programs.
            copy = tmp_path_factory.mktemp("bin")
            for name in set(os.listdir(place)) - {"flux"}:
                (copy / name).symlink_to(os.path.join(place, name))
            places[number] = str(copy)
    monkeypatch.setenv("PATH", os.pathsep.join(places))


@pytest.fixture
def short_path() -> Iterator[Path]:
    """A directory for sockets. ``tmp_path`` may be too long for them."""
    with tempfile.TemporaryDirectory(prefix="s-", dir="/tmp") as path:
        yield Path(path)


@pytest.fixture
def english(monkeypatch: pytest.MonkeyPatch) -> None:
    """For tests that read the messages of shells and other programs."""
    monkeypatch.setenv("LC_ALL", "C.UTF-8")
    monkeypatch.delenv("LANGUAGE", raising=False)


@pytest.fixture
def local_zone() -> Iterator[Callable[[str], None]]:
    """Set the time zone of this process, and of the programs that it starts: ``local_zone("UTC")``."""

    def set_zone(name: str) -> None:
        patch.setenv("TZ", name)
        time.tzset()

    with pytest.MonkeyPatch.context() as patch:
        yield set_zone
    time.tzset()


@pytest.fixture
def utc(local_zone: Callable[[str], None]) -> None:
    local_zone("UTC")


@pytest.fixture(scope="session")
def flux_python() -> str:
    """The version of `flux-python`; skips where `import flux` fails."""
    try:
        return pytest_flux.bindings.check()
    except ImportError as error:
        pytest.skip(str(error))


@pytest.fixture(params=["embedded", pytest.param("system", marks=pytest.mark.system_flux)])
def engine(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """For one body on two engines: a value for ``--broker``, with PATH such that ``system`` is found."""
    name: str = request.param
    if name == "system":
        place = os.path.dirname(request.getfixturevalue("system_flux"))
        monkeypatch.setenv("PATH", place + os.pathsep + os.environ.get("PATH", os.defpath))
    return name


@pytest.fixture(autouse=True)
def _system_monotonic_clock() -> Iterator[None]:
    """Take back the lead that follow() gives time.monotonic(): our tests pass its values to our own code."""
    yield
    patches = sys.modules.get("pytest_flux.clock.patching.time_patches")
    if patches is not None and any(patches.continued.leads.values()):
        patches.continued.__init__()
        patches.restore_clocks()


@pytest.fixture
def install_flux(tmp_path, monkeypatch):
    """Put a Flux on PATH that tells its version, and whose broker fails. Return its `flux`."""

    def install(version):
        flux, broker = tmp_path / version / "bin/flux", tmp_path / version / "libexec/flux/cmd/flux-broker"
        scripts = {
            flux: f'[ $1 = version ] && echo commands: {version} || FLUX_EXEC_PATH={broker.parent} "$@"',
            broker: "echo broker started >&2; exit 1",
        }
        for path, script in scripts.items():
            path.parent.mkdir(parents=True)
            path.write_text(f"#!/bin/sh\n{script}\n")
            path.chmod(0o755)
        monkeypatch.setenv("PATH", str(flux.parent), prepend=":")
        return str(flux)

    return install
