"""Decide which facts explain a test's trouble. An event that has merely happened is not a cause."""

from __future__ import annotations

from pytest_flux.findings import Finding
from pytest_flux.findings.text import is_notice
from pytest_flux.plugin.features.causes.jobs import OF_RESULTS

_ONLY_OF_WAITS = {
    *("clock-held", "clock-stopped", "future-failed", "job-canceled", "job-pending", "job-running"),
    *("no-job-services", "no-response", "program-failed", "real-time-wait", "resources-busy", "thread-finished"),
}
"""Codes that may explain why a wait does not end, but say nothing about any other failure."""

_LOST_EXCEPTIONS = {"thread-died", "future-failed", "exception-logged"}
_CAN_BE_RETRIED = {"rejected-submission", *OF_RESULTS} - {"job-canceled"}
_STATUSES = {"job-failed": "FAILED", "time-limit": "TIMEOUT", "job-canceled": "CANCELED"}


def of_failure(found: list[Finding]) -> list[Finding]:
    """Select the findings for a test that has failed without waiting in vain."""
    found = [_mark_retry(each) for each in found if each.code not in _ONLY_OF_WAITS]
    # An idle server also reads its stdin.
    found = [each for each in found if not (each.code == "awaiting-input" and each.is_guess)]
    # The report describes each failed job anyway, so these matter only as the start of a chain of causes.
    if all(each.code == "job-failed" or each.is_guess or is_notice(each) for each in found):
        return [each for each in found if each.code != "job-failed"]
    return found


def of_wait(found: list[Finding], instances: int, *, is_ours: bool) -> list[Finding]:
    """Select the findings for a wait that does not end. It ``is_ours`` in ``job.wait()`` and the like."""
    codes = [each.code for each in found]
    has_lost_exception = any(each.code in _LOST_EXCEPTIONS and not each.is_guess for each in found)
    is_irrelevant = {
        "no-jobs": codes.count("no-jobs") < instances,
        # A longer timeout helps only if a job is on its way.
        "virtual-timeout": "job-running" not in codes,
        "deadlock": has_lost_exception,
    }
    found = [_mark_retry(each) for each in found if not is_irrelevant.get(each.code)]
    if is_ours or has_lost_exception or "deadlock" in codes:
        # Our waits end when a job fails, and dead or blocked code looks at no job. So results are at most triggers.
        return [each._replace(is_guess=True) if each.code in OF_RESULTS else each for each in found]
    return [_blame_wait(each) if each.code in _STATUSES else each for each in found]


def _mark_retry(finding: Finding) -> Finding:
    """``jobs.py`` calls an event a guess if a retry has followed it. The remedy of a rejection still applies."""
    if finding.is_guess and finding.code in _CAN_BE_RETRIED and not (finding.job is None and finding.remedy):
        fact = f"probably not the cause, because the same command was submitted again: {finding.fact}"
        return finding._replace(code="retried", fact=fact, remedy="", when=0.0)
    return finding


def _blame_wait(result: Finding) -> Finding:
    """Whether or not a job was meant to fail, the wait should have ended with it."""
    advice = (
        "the code may be waiting for the result of a job that did not succeed; make it check the job's status, and "
        f"treat {_STATUSES[result.code]} as final"
    )
    return result._replace(remedy=f"{advice}. As for the job: {result.remedy}" if result.remedy else advice)
