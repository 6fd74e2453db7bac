"""Bash's timers, with a time file that the script moves itself. Set OTHER_BASH to the paths of other releases."""

import os
import shutil
import subprocess

import pytest

pytestmark = pytest.mark.skipif(not shutil.which("bash"), reason="needs bash")

TICK = 'tick() { echo "$(($(<clock.now) + $1))" >clock.now; }\n'


@pytest.fixture(params=["bash", *os.environ.get("OTHER_BASH", "").split()])
def shell(request):
    return request.param


@pytest.fixture
def version(shell):
    return int(subprocess.check_output([shell, "-c", "echo $((BASH_VERSINFO * 100 + BASH_VERSINFO[1]))"]))


@pytest.fixture
def run_on_clock(run, shell, tmp_path):
    directory = tmp_path / "a clock's $name"
    directory.mkdir()
    (tmp_path / "clock.now").symlink_to(directory / "clock.now")

    def run_on_clock(text, lib="", **keywords):
        (directory / "clock.now").write_text("1000\n")
        return run(TICK + text, lib, shell, PYTEST_FLUX_CLOCK=str(directory / "clock"), **keywords)

    return run_on_clock


@pytest.mark.parametrize("is_watched", [True, False])
@pytest.mark.parametrize(
    ("text", "elapsed"),
    [
        ("tick 7200; echo $SECONDS", 7200),
        ("set -eu; tick 7200; echo $((SECONDS + 1))", 7201),
        ("tick 7200; (( SECONDS > 7000 )) && [[ SECONDS -gt 7000 ]] && echo 7200", 7200),
        ("set -u; tick 50; SECONDS=0; tick 7200; echo ${SECONDS}", 7200),
        ("tick 50; SECONDS=100; tick 3600; : $SECONDS; tick 3600; echo $(($SECONDS))", 7300),
        ('f() { local IFS=0; tick 7200; echo "$SECONDS"; }; f | cat', 7200),
        ('tick 7200; echo "$(true)$(true)$SECONDS"', 7200),
        ("set -e; tick 7200; false || took=$SECONDS; echo $took", 7200),
        (". ./lib; tick 7200; elapsed", 7200),
        ("export -f tick; $BASH -c 'tick 7200; echo $SECONDS'", 7200),
    ],
)
def test_seconds_follow_the_clock(run_on_clock, text, elapsed, is_watched):
    lib = "elapsed() { echo $SECONDS; }"
    (status, stdout, stderr), _ = run_on_clock(text, lib, is_watched=is_watched)
    assert (status, stderr, int(stdout)) == (0, "", elapsed)


@pytest.mark.slow
@pytest.mark.parametrize(("assignment", "expected"), [("", "100\n"), ("SECONDS=050", "150\n")])
def test_a_slow_start_of_bash_does_not_count(run_on_clock, tmp_path, assignment, expected):
    (tmp_path / "profile").write_text("sleep 1.1\n")
    (tmp_path / "inner").write_text(f"{TICK}tick 100; echo $SECONDS\n")
    results, _ = run_on_clock(f"env {assignment} PYTEST_FLUX_BASH_ENV=profile $BASH inner")
    assert results == (0, expected, "")


def test_epochseconds_follow_the_clock(run_on_clock, version):
    results, _ = run_on_clock("echo ${EPOCHSECONDS-none}; tick 7200; echo ${EPOCHSECONDS-none}")
    assert results == (0, "1000\n8200\n" if version >= 500 else "none\nnone\n", "")


def test_both_forms_in_one_script(run_on_clock, version):
    (_, stdout, _), scripts = run_on_clock("((SECONDS = 0)); tick 7200; echo $SECONDS $((SECONDS))")
    if version >= 501:
        assert (stdout, scripts.real_timers()) == ("7200 7200\n", [])
    else:
        assert ["in arithmetic" in each.reason for each in scripts.real_timers()] == [True]


def test_other_scripts_keep_their_variables(run_on_clock, run, shell):
    assert run_on_clock("compgen -v _flux")[0][1] == ""
    assert run("echo $SECONDS >/dev/null; compgen -v _flux", shell=shell)[0][1] == ""


@pytest.mark.parametrize(
    ("text", "output"),
    [
        ("export SECONDS; echo ${SECONDS:0:0}ok", "ok\n"),
        ("echo ${EPOCHREALTIME:0:0}ok", "ok\n"),
    ],
)
def test_a_timer_that_cannot_be_replaced_is_known(run_on_clock, text, output):
    results, scripts = run_on_clock(text)
    assert (results, [each.comparison for each in scripts.real_timers()]) == ((0, output, ""), [""])


@pytest.mark.parametrize(
    ("text", "comparisons"),
    [
        ('[ "$SECONDS" -gt 100 ]', ['[ "$SECONDS" -gt 100 ]']),
        ("took=$((SECONDS - start)); left=$((100 - took)); while [ $left -lt 0 ]; do :; done", ["[ $left -lt 0 ]"]),
        ('SECONDS=0; echo "took $SECONDS s"; [ "$n" = 1 ]', [""]),
        ('echo "took $((SECONDS / 60)) min" >log', [""]),
        ("echo 'no $SECONDS' SECONDS \\$SECONDS $MAX_SECONDS", []),
        ("SECONDS=$((100 % 60)); [ $SECONDS -lt 10 ]", []),
    ],
)
def test_timers_in_another_shell(run, text, comparisons):
    assert [each.comparison for each in run(text, shell="sh")[1].real_timers()] == comparisons
