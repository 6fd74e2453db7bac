"""The places and settings in which the corpus runs, and the outcome that each bug must have there."""

from typing import NamedTuple

from tests.corpus.bugs import CAUGHT, CHANCE, KIND_OF, MISSED, NOTICE

BASIC = """\
[pytest]
flux_bindings = true
flux_stall_timeout = 60
"""
RECOMMENDED = """\
[pytest]
flux_preset = recommended
flux_bindings = true
"""


class Setup(NamedTuple):
    """Where and how pytest runs."""

    ini: str
    arguments: str = ""
    plugin: str = ""
    """The module of another pytest plugin to load."""
    has_flux: bool = False
    is_inside: bool = False
    """Whether pytest runs in an instance of the real Flux."""
    stretch: str | bool = False


RETRIED = "-p first_attempt"
PLACES = {
    "no-flux": Setup(RECOMMENDED),
    "beside": Setup(RECOMMENDED, has_flux=True),
    "inside": Setup(RECOMMENDED, has_flux=True, is_inside=True),
    "xdist": Setup(RECOMMENDED, "-n2", "xdist.plugin"),
    "rerunfailures": Setup(RECOMMENDED, f"{RETRIED} --reruns=1", "pytest_rerunfailures"),
    "flaky": Setup(RECOMMENDED, f"{RETRIED} --force-flaky --max-runs=2", "flaky.flaky_pytest_plugin"),
    "pytest-retry": Setup(RECOMMENDED, f"{RETRIED} --retries=1", "pytest_retry.retry_plugin"),
}
"""Each bug must fail its test here, unless it is in `EXCEPTIONS`."""

COLUMNS = {
    "default": Setup(BASIC),
    "pedantic": Setup(BASIC, "--flux-pedantic"),
    "stretch": Setup(BASIC, stretch="5s"),
    "verify": Setup(BASIC, "--flux-verify", has_flux=True),
    "real": Setup(BASIC, "--flux-broker=system", has_flux=True),
}
"""Each bug must have the outcome in the `Row` of its kind."""

SETUPS = PLACES | COLUMNS


class Escape(NamedTuple):
    """How and why a bug escapes the recommended settings."""

    outcome: str
    reason: str
    only_with_flux: bool = False


EXCEPTIONS = {
    "copy_fails_in_inline_shell": Escape(NOTICE, "such a shell cannot be watched, and correct scripts have them too"),
    "copy_fails_before_pipe": Escape(MISSED, "as for `set -e`, only the last command of a pipeline counts"),
    "copy_fails_in_background": Escape(MISSED, "`wait` without an argument always succeeds"),
    "copy_fails_in_sh": Escape(MISSED, "only bash can be watched"),
    "poll_always_fails_without_filter": Escape(MISSED, "correct tools probe too, so the filter is opt-in"),
    "job_of_fixture_fails": Escape(NOTICE, "a correct test may assert that it has submitted no job itself"),
    "misspelled_shell_option": Escape(MISSED, "flux-core also ignores unknown shell options"),
    "misspelled_directive": Escape(MISSED, "flux-core also takes the line for a comment"),
    "server_on_localhost": Escape(MISSED, "fake nodes share one network"),
    "output_after_submit_in_real_time": Escape(
        CHANCE, "the test runs on real brokers, which pedantic mode cannot delay", only_with_flux=True
    ),
}


def expected_outcome(bug, name):
    """The outcome of a bug in the setup with this name."""
    if name in COLUMNS:
        return getattr(KIND_OF[bug.name].row, name)
    escape = EXCEPTIONS.get(bug.name)
    if escape is not None and (SETUPS[name].has_flux or not escape.only_with_flux):
        return escape.outcome
    return CAUGHT


def allowed_outcomes(bug, name):
    outcome = expected_outcome(bug, name)
    if outcome == CHANCE:
        return {CAUGHT, MISSED}
    return {outcome}
