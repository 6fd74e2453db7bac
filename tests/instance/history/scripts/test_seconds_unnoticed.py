"""A script does not notice that its timers were replaced. Set OTHER_BASH to the paths of other releases."""

import os
import shutil

import pytest

pytestmark = pytest.mark.skipif(not shutil.which("bash"), reason="needs bash")


@pytest.fixture(params=["bash", *os.environ.get("OTHER_BASH", "").split()])
def run_on_clock(request, run, tmp_path):
    (tmp_path / "clock.now").write_text("1000\n")
    return lambda text: run(text, shell=request.param, PYTEST_FLUX_CLOCK=str(tmp_path / "clock"))


@pytest.mark.parametrize(
    "text",
    [
        'sh -c "exit 3"; line="elapsed: $SECONDS | status: $?"; exit ${line##* }',
        'sh -c "exit 3"; read -r _ status <<END\n$SECONDS \\\n$?\nEND\nexit $status',
        'check() { exit $?; }; sh -c "exit 3"; check "after $SECONDS s"',
        "finish() { exit $?; }; trap 'finish $(($SECONDS - 1))' EXIT; sh -c 'exit 3'",
        "set -e; out=$(exit 3) took=$SECONDS; exit 0",
        'took="$(exit 3) $SECONDS"',
        "set -e; false || took=$SECONDS; exit 3",
    ],
)
def test_reading_a_timer_keeps_the_status(run_on_clock, text):
    results, scripts = run_on_clock(text)
    assert (results, scripts.real_timers()) == ((3, "", ""), [])


@pytest.mark.parametrize(
    ("text", "output"),
    [
        ("IFS=: read -r HOURS MINUTES SECONDS <<< 01:30:08; echo $SECONDS", "8\n"),
        ("set -u; SECONDS=$(echo 09); echo $(($SECONDS + 1))", "10\n"),
        ("SECONDS=-5; echo $SECONDS $SECONDS", "-5 -5\n"),
        ("SECONDS=1.5s; echo ${SECONDS:0:0}ok", "ok\n"),
        ("for SECONDS in 1 2; do echo ok; done", "ok\nok\n"),
        ("shopt -u promptvars; echo ${SECONDS:0:0}ok", "ok\n"),
    ],
)
def test_other_uses_of_the_name_do_not_end_a_script(run_on_clock, text, output):
    assert run_on_clock(text)[0] == (0, output, "")
