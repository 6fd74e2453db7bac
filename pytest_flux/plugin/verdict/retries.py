"""Give a verdict on the attempts of a test for which ``pytest_runtest_makereport`` is never called.

pytest-retry repeats a test while the report of its first call is being made. It runs the hooks of the teardown, the
setup and the call itself, and copies the outcome of its last attempt into that report. Only an exception of the call
can fail such an attempt, so we make a report of our own, and raise its exception.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import suppress

import pytest

from pytest_flux.plugin.verdict.collection import register_of

__tracebackhide__ = True


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> Generator[None, object, object]:
    """Drop the facts of the previous attempt, so that a clean one passes."""
    if (first := register_of(item).first_report) is not None:
        _judge(item, pytest.CallInfo.from_call(lambda: None, "teardown"))
        register_of(item).first_report = first
    return (yield)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """Judge the setup and the call of a further attempt together. pytest-retry ignores errors of the setup."""
    if (first := register_of(item).first_report) is None:
        return (yield)
    result, error = None, None
    try:
        result = yield
    except KeyboardInterrupt, pytest.exit.Exception:
        raise
    except BaseException as raised:  # noqa: BLE001 - raised below, unless the verdict replaces it
        error = raised

    def end() -> None:
        if error is not None:
            raise error

    call = pytest.CallInfo.from_call(end, "call")
    _replace_evidence(first, _judge(item, call))
    if call.excinfo is not None:
        raise call.excinfo.value
    return result


def _judge(item: pytest.Item, call: pytest.CallInfo[None]) -> pytest.TestReport:
    """Make a report without other plugins, which would start to retry the test again."""
    from pytest_flux.plugin.verdict import outcome

    steps = outcome.make_report(item, call)
    next(steps)
    report = pytest.TestReport.from_item_and_call(item, call)
    with suppress(StopIteration):
        steps.send(report)
    return report


def _replace_evidence(first: pytest.TestReport, latest: pytest.TestReport) -> None:
    """Let the report that pytest will log describe the latest attempt."""
    first.sections = latest.sections
    for name in [name for name in vars(first) if "flux_" in name]:
        delattr(first, name)
    vars(first).update({name: value for name, value in vars(latest).items() if "flux_" in name})
