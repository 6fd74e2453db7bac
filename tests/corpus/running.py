"""Plant each bug in its own copy of the project, run all of them in one pytest session, and judge the verdicts."""

import re
import shutil
import sys
from pathlib import Path

import pytest

from pytest_flux.findings import codes
from tests.capabilities import lacks
from tests.corpus.bugs import CANNOT_RUN, CAUGHT, MISSED, NOTICE
from tests.corpus.setups import COLUMNS, SETUPS, allowed_outcomes
from tests.verdicts import run_session

PROJECT = Path(__file__).with_name("project")
CORRECT = "correct"
OPTIONS = [
    # Rewriting assertions and formatting tracebacks would take longer than some of the tests.
    *("-q", "--assert=plain", "--tb=native"),
    # A watch that a racy tool leaves behind raises in __del__, and formatting that error can crash Python 3.11.
    *("-p", "no:unraisableexception"),
]
# This depends on the machine, and says nothing about a bug.
UNRELATED_NOTICES = {"clock-jumped"}


def replace_once(path, old, new):
    text = path.read_text()
    assert text.count(old) == 1, f"{path.name} contains {old!r} {text.count(old)} times"
    path.write_text(text.replace(old, new))


def write_copy(directory, bug=None, *, stretch=False):
    shutil.copytree(PROJECT, directory, ignore=shutil.ignore_patterns("__pycache__"))
    # Git cannot store a read-only directory.
    (directory / "reference").mkdir(mode=0o555)
    replace_once(directory / "checks.py", "STRETCH = False", f"STRETCH = {stretch!r}")
    if bug is not None:
        replace_once(directory / bug.file, bug.correct, bug.wrong)


def runnable(bugs):
    return [bug for bug in bugs if not (bug.test == "test_script_in_checkout" and lacks("bubblewrap"))]


def id_of(bug):
    return f"{bug.name}/checks.py::{bug.test}"


def correct_tests(name, bugs):
    """The tests of these bugs, without the bugs. Where the machine is not the point, a sample saves time."""
    tests = list(dict.fromkeys(f"{CORRECT}/checks.py::{bug.test}" for bug in bugs))
    return tests[::5] if name in COLUMNS or SETUPS[name].plugin else tests


def run(name, bugs, directory, flux):
    """Run the bugs in the setup with this name. `flux` is a real `flux` command, if that setup needs one."""
    setup = SETUPS[name]
    (directory / "pytest.ini").write_text(setup.ini)
    shutil.copy(Path(__file__).with_name("first_attempt.py"), directory)
    write_copy(directory / CORRECT, stretch=setup.stretch)
    for bug in bugs:
        write_copy(directory / bug.name, bug, stretch=setup.stretch)
    arguments = [*OPTIONS, *(["-p", setup.plugin] if setup.plugin else []), *setup.arguments.split()]
    return run_session(
        sys.executable,
        directory,
        [*arguments, *correct_tests(name, bugs), *map(id_of, bugs)],
        flux=flux if setup.has_flux else None,
        launcher=[flux, "start"] if setup.is_inside else [],
    )


def notices_of(session, test):
    found = set(session.findings.get(test, ())) - UNRELATED_NOTICES
    return sorted(code for code in found if codes.CODES[code].kind == codes.NOTICE)


def outcome_of(session, bug):
    verdict = session.verdicts.get(id_of(bug), "vanished")
    if verdict == "passed":
        return NOTICE if notices_of(session, id_of(bug)) else MISSED
    return {"failed": CAUGHT, "error": CAUGHT, "skipped": CANNOT_RUN}.get(verdict, verdict)


def find_problems(name, bugs, session):
    """Yield a line for each verdict that is not the expected one."""
    may_skip = name == "real"
    for test in correct_tests(name, bugs):
        verdict = session.verdicts.get(test, "vanished")
        if verdict != "passed" and not (may_skip and verdict == "skipped"):
            yield f"{test}: expected a pass, got {verdict}"
    for bug in bugs:
        outcome, allowed = outcome_of(session, bug), allowed_outcomes(bug, name)
        if outcome not in allowed and not (may_skip and outcome == CANNOT_RUN):
            yield f"{bug.name}: expected {' or '.join(sorted(allowed))}, got {outcome}"
        elif outcome == CAUGHT and not re.search(bug.symptom, session.failures[id_of(bug)]):
            yield f"{bug.name}: the failure does not match {bug.symptom!r}"
    if session.failures and session.exit_code != pytest.ExitCode.TESTS_FAILED:
        yield f"tests have failed, but pytest exited with {session.exit_code}"
