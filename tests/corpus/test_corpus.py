"""Wrong tests fail in every place, and the manual says which settings catch them."""

import re
import sys
import textwrap
from pathlib import Path

import pytest

from pytest_flux.protocol import release_policy
from tests.conftest import find_system_flux
from tests.corpus import running
from tests.corpus.bugs import BUGS, CANNOT_RUN, CAUGHT, KINDS
from tests.corpus.setups import EXCEPTIONS, RECOMMENDED, SETUPS, expected_outcome
from tests.sampling import sample
from tests.verdicts import Session, run_session

DOCS = Path(__file__).parents[2] / "docs"
WITH_FLUX = [pytest.mark.system_flux, pytest.mark.since(release_policy.FULLY_TESTED)]
# The ways to a verdict: an assertion, check(), findings in different phases, a leak, and a mere notice.
FEW_BUGS = ("gpus_forgotten", "copy_fails", "directory_not_created", "module_left_loaded", "fault_after_the_job")
FEW_BUGS += ("program_called_by_path", "job_of_fixture_fails")


def setups():
    for name, setup in SETUPS.items():
        if not setup.has_flux:
            yield pytest.param(name, marks=() if name == "no-flux" else pytest.mark.heavy)
    for name in sample([name for name, setup in SETUPS.items() if setup.has_flux], one_in=3):
        yield pytest.param(name, marks=WITH_FLUX)


@pytest.mark.slow
@pytest.mark.usefixtures("flux_python")
@pytest.mark.parametrize("name", list(setups()))
def test_verdicts(name, tmp_path):
    check_verdicts(name, running.runnable(BUGS.values()), tmp_path)


@pytest.mark.slow
@pytest.mark.usefixtures("flux_python")
@pytest.mark.parametrize("name", [name for name, setup in SETUPS.items() if setup.plugin])
def test_other_plugins_keep_the_verdicts_of_a_few_bugs(name, tmp_path):
    check_verdicts(name, [BUGS[each] for each in FEW_BUGS], tmp_path)


@pytest.mark.slow
@pytest.mark.heavy
@pytest.mark.usefixtures("flux_python")
def test_correct_tools_hide_no_errors(tmp_path):
    (tmp_path / "pytest.ini").write_text(RECOMMENDED)
    running.write_copy(tmp_path / running.CORRECT)
    tests = running.correct_tests("no-flux", running.runnable(BUGS.values()))
    filters = "--flux-findings=error:command-failed,error:request-failed"
    session = run_session(sys.executable, tmp_path, [*running.OPTIONS, filters, *tests])
    assert session.verdicts == dict.fromkeys(tests, "passed"), session.output


def check_verdicts(name, bugs, tmp_path):
    if SETUPS[name].plugin:
        pytest.importorskip(SETUPS[name].plugin)
    session = running.run(name, bugs, tmp_path, find_system_flux().path)
    print(session.output)
    assert list(running.find_problems(name, bugs, session)) == []


def test_every_bug_can_be_planted(tmp_path):
    assert len(BUGS) == sum(len(kind.bugs) for kind in KINDS), "two bugs have the same name"
    assert EXCEPTIONS.keys() <= BUGS.keys()
    for bug in BUGS.values():
        running.write_copy(tmp_path / bug.name, bug)
        if bug.file.endswith(".py"):
            compile((tmp_path / bug.name / bug.file).read_text(), bug.file, "exec")


@pytest.mark.parametrize(
    ("verdict", "failure", "exit_code", "problem"),
    [
        ("failed", "assert job.gpus", 1, None),
        ("passed", None, 0, "expected caught, got missed"),
        ("skipped", None, 0, "expected caught, got n/a"),
        (None, None, 0, "expected caught, got vanished"),
        ("failed", "NameError", 1, "does not match"),
        ("failed", "assert job.gpus", 0, "exited with 0"),
    ],
)
def test_only_the_right_failure_counts(verdict, failure, exit_code, problem):
    bug = BUGS["gpus_forgotten"]
    test, [correct] = running.id_of(bug), running.correct_tests("flaky", [bug])
    verdicts = {correct: "passed", **({test: verdict} if verdict else {})}
    session = Session(verdicts, {test: failure} if failure else {}, {}, exit_code, "")
    assert [problem in line for line in running.find_problems("flaky", [bug], session)] == ([True] if problem else [])


def table_of(page):
    """The rows of a page's only table, without its header and without emphasis."""
    _before, _header, table, _after = re.split(r"(?m)^ +=+(?: +=+)+\n", (DOCS / page).read_text(encoding="utf-8"))
    return [re.split(r"  +", line.strip().replace("**", "")) for line in table.splitlines()]


def recommended_outcome(kind):
    [outcome] = {expected_outcome(bug, "no-flux") for bug in kind.bugs}
    return outcome


def test_the_guide_for_maintainers_shows_all_outcomes():
    assert table_of("maintaining/corpus.rst") == [
        [kind.title, recommended_outcome(kind), *kind.row] for kind in KINDS
    ]


def test_the_manual_shows_the_bugs_that_can_escape():
    rows = [[kind.title, kind.row.default, recommended_outcome(kind), kind.row.real] for kind in KINDS]
    assert table_of("proof.rst") == [row for row in rows if set(row[1:]) - {CAUGHT, CANNOT_RUN}]
    assert f"We planted {len(KINDS)} kinds of bugs" in (DOCS / "proof.rst").read_text(encoding="utf-8")


def test_the_manual_recommends_the_settings_of_the_corpus():
    page = (DOCS / "pedantic.rst").read_text(encoding="utf-8")
    # This line stops pytest if the bindings are not installed, so it is not in the block that users copy.
    optional = "flux_bindings = true"
    assert textwrap.indent(RECOMMENDED.replace(optional, ""), "    ") in page
    assert f"``{optional}``" in page
