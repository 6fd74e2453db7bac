"""The likely remedies for a wait that does not end, and for the errors of common mistakes."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from traceback import walk_tb
from typing import Any

from pytest_flux.client.story import suggest_words
from pytest_flux.simtime.errors import MOVE_THE_CLOCK, was_moving_clock
from pytest_flux.system.unpatched import subprocess

NO_RESPONSE = "resume a suspended broker with flux_instance.brokers[0].cont(), or see flux_instance.log() for its end"
NO_JOB_SERVICES = "to run jobs, use personality='full' or 'job'"

_USE_ENVIRON = "run the code inside `with flux_instance.environ():`, or pass env=flux_instance.env to its process"
_USE_A_CLOCK = (
    "this instance has no virtual clock, so takes=, mock jobs, sleep and begin times need real time; use "
    "@pytest.mark.flux(clock='manual'), and wait with wait_all() or inside `with flux_instance.clock.follow():`"
)
_REQUEST_LESS = "request less, or get more nodes, cores or GPUs with size= or cluster= in the marker"
_UNSUCCESSFUL = {"FAILED", "CANCELED", "TIMEOUT"}

_OF_STORIES = {
    r"queue \S+ is stopped": "start the queue with flux_instance.start_queue() or `flux queue start --all`",
    r"held because its urgency is 0": "release the held job with `flux job urgency ID default`",
    r"; drained: rank": "return the drained nodes to service with flux_instance.undrain(RANKS)",
    r"; offline: rank": "start the offline brokers with flux_instance.brokers[RANK].start()",
    r"waiting for resources(?!.*; (drained|offline):)": (
        "other jobs use the resources: let them finish or cancel them, request less, or raise size="
    ),
    r"waiting for its dependency (?!begin-time)": "a job cannot start before the job that it depends on",
    r"waiting for its prolog": "check why the site's prolog does not finish",
    r": timeout, exit code": "raise the job's time limit (time_limit=, -t), unless it is meant to time out",
    r"start failed: .*: No such file": "install the job's program, or replace it with flux_instance.program(NAME)",
    r"unsatisfiable request": _REQUEST_LESS,
}
"""Remedies by the words with which ``client/story.py`` describes a job."""

_OF_ERRORS = {
    r"No such file or directory: 'flux'|\bflux: (command )?not found|KeyError: 'FLUX_URI'"
    r"|Unable to connect to Flux: (broker socket|No such file)": (
        f"`flux` and FLUX_URI lead to the test's instance only in its environment; {_USE_ENVIRON}"
    ),
    r"No module named 'flux'|libflux-core\.so\S*: cannot open": (
        "import flux inside `with flux_instance.environ():`, or pass --flux-bindings; without an installed Flux, "
        "both need pip install 'pytest-flux[bindings]'"
    ),
    r"unsatisfiable request": _REQUEST_LESS,
    r"invalid Flux standard duration": "write a duration as one number with a unit, such as 3h or 90m, not 03:00:00",
}


def of_wait(statuses: Collection[str], stories: str, clock: dict[str, Any], *, is_moved: bool) -> Iterator[str]:
    """The remedies for a wait, given the states or results of the test's jobs, and the descriptions of some.

    ``clock`` is the response to ``clock.holds``, if there is a virtual clock. ``is_moved``: the test drives it.
    """
    is_due = clock.get("next") is not None
    if not clock and ("RUN" in statuses or "dependency begin-time" in stories):
        yield _USE_A_CLOCK
    elif is_due and clock["is_stopped"] and not is_moved:
        yield f"nothing has moved the manual clock; {MOVE_THE_CLOCK}"
    elif clock.get("text"):
        yield f"time cannot jump because {clock['text']}"
    yield from _matching(_OF_STORIES, stories)
    if _UNSUCCESSFUL.intersection(statuses):
        yield "the code may be waiting for the result of a job that did not succeed; make it check the job's status"
    if "RUN" in statuses and not is_due:
        yield "a job that reads its input needs input=; one that is a server, or leaves one behind, must be canceled"
    if not statuses:
        yield f"no job has reached this instance; check the submission's errors, and {_USE_ENVIRON}"
    if set(statuses) == {"COMPLETED"}:
        yield (
            "all jobs have completed, so check the condition of the wait: a finished job has the state INACTIVE, "
            "only `flux jobs -a` lists it, and a stand-in only creates the files of writes=, in the job's directory"
        )
        if not is_moved:
            yield "time.sleep() takes real time, except inside `with flux_instance.clock.follow():`"


def of_error(error: BaseException, report: list[str]) -> Iterator[str]:
    """The remedies for a failed test, given its error and the parts of its report."""
    output = [str(error.stdout), str(error.stderr)] if isinstance(error, subprocess.CalledProcessError) else []
    yield from _matching(_OF_ERRORS, "\n".join([*report, *output]))
    if type(error) in (TimeoutError, subprocess.TimeoutExpired) and was_moving_clock(error):
        yield "inside follow(), the timeouts of the tested code are virtual, so they must cover the jobs' run time"
    is_of_program = any(frame.f_code.co_name == "_execute_child" for frame, _ in walk_tb(error.__traceback__))
    if isinstance(error, FileNotFoundError) and is_of_program and (advice := suggest_words(str(error.filename))):
        yield advice


def _matching(remedies: dict[str, str], text: str) -> Iterator[str]:
    return (remedy for pattern, remedy in remedies.items() if re.search(pattern, text))
