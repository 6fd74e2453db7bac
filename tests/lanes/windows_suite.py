"""A user's test module. On Linux, all its tests pass. On Windows, exactly those named ``test_flux_*`` must skip."""

import dataclasses
import errno
import multiprocessing
import os
import pickle
import sys
from concurrent.futures import ProcessPoolExecutor
from typing import get_args, get_type_hints
from unittest import mock

import pytest
from hypothesis import example, given, settings, strategies

import pytest_flux
from pytest_flux import FluxError, FluxInstance, Job, JobState, MarkerKeywords, Settings, TraceJob, bindings, faults
from pytest_flux.faults import bad_day, drain, kill

pytestmark = pytest.mark.filterwarnings("ignore::pytest_flux.bindings.NewerFluxPythonWarning")

FAULTS = [drain(rank=1, at="3m", lasts="1m"), faults.stop_queue(at="1m", lasts="1m")]
DAYS = [bad_day(fault, size=2) for fault in FAULTS]
RANDOM_DAYS = pytest_flux.bad_days(size=2, faults=[drain, kill]).filter(lambda day: day.faults)
SMALL = Settings(size=2)
LARGE = dataclasses.replace(SMALL, size=SMALL.size * 2)
KEYWORDS = MarkerKeywords(size=2)
TRACE = [TraceJob("first", submit=0, runtime=60, processors=1)]
NAMES = {fault: type(fault).__name__ for fault in [*FAULTS, *DAYS[0].faults]}
SEARCH_PATH = os.pathsep.join([bindings.directory(), "src"])
ORIGINAL_WAIT = Job.wait

two = pytest_flux.flux_instance(**KEYWORDS, scope="module")


class OurKeywords(pytest_flux.SubmitKeywords, total=False):
    retries: int


class OurError(pytest_flux.InstanceError, ValueError):
    pass


def count(jobs: list[Job] | None, flux: FluxInstance | None = None) -> int:
    return len(jobs or ())


@pytest.fixture(scope="session")
def wide(flux_instance_factory) -> FluxInstance:
    return flux_instance_factory(2)


def test_names():
    assert pytest_flux.__version__
    assert all(hasattr(pytest_flux, name) for name in pytest_flux.__all__)
    assert not any(hasattr(module, "sin") for module in (pytest_flux, faults, bindings))
    assert get_type_hints(count)["jobs"] == list[Job] | None
    assert OurKeywords(retries=1) == {"retries": 1}


@pytest.mark.parametrize("state", get_args(JobState)[:2])
def test_states(state):
    assert state.isupper()


@pytest.mark.parametrize("value", [*FAULTS, *DAYS, *TRACE], ids=repr)
def test_values(value):
    assert pickle.loads(pickle.dumps(value)) == value


@pytest.mark.parametrize(
    ("error", "base"),
    [
        (FluxError(errno.ENOENT, "gone"), OSError),
        (pytest_flux.JobTimeout("late"), TimeoutError),
        (OurError("ours"), pytest_flux.PytestFluxError),
    ],
)
def test_errors(error, base):
    with pytest.raises(base):
        mock.Mock(side_effect=error)()


def test_fakes():
    @dataclasses.dataclass
    class FakeJob(Job):
        number: int

    class FakeInstance(FluxInstance):
        def __init__(self):
            self.calls = []

    assert FakeJob(1) == FakeJob(1)
    assert FakeInstance() != FakeInstance()


def test_settings_and_faults_inside_a_test():
    assert Settings(size=2).size == drain(rank=2).rank


def test_worker_imports_this_module():
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        assert pool.submit(count, DAYS).result() == 2


def test_looking_for_an_attribute_in_all_modules():
    for module in [module for name, module in sys.modules.items() if name.startswith("pytest_flux")]:
        assert getattr(module, "no_such_name", None) is None


@pytest_flux.mark(**KEYWORDS)
@pytest.mark.flux_faults(drain(rank=1))
def test_flux_marked(flux_instance):
    assert flux_instance.size == 2


def test_flux_custom_fixture(two):
    assert two.size == 2


def test_flux_wide_fixture(wide):
    assert wide.size == 2


def test_flux_late_fixture(request):
    assert request.getfixturevalue("flux_instance").size == 1


def test_flux_start():
    with pytest.raises(Exception, match="size"):
        pytest_flux.start(size=0)


def test_flux_default_setting():
    assert Settings().size == 1


def test_flux_invalid_day():
    with pytest.raises(TypeError):
        bad_day("drain")


def test_flux_arithmetic():
    assert sum(job.limit for job in TRACE) == 0


def test_flux_named_tuple():
    assert TRACE[0]._replace(runtime=1).runtime == 1


def test_flux_replay():
    assert pytest_flux.replay(TRACE, nodes=1)


@settings(max_examples=1, deadline=None, database=None)
@given(day=RANDOM_DAYS | strategies.sampled_from(DAYS))
@example(day=DAYS[0])
@pytest.mark.flux(findings="ignore:missed-fault")
def test_flux_days(day):
    with day.instance() as flux:
        assert flux.size == 2
