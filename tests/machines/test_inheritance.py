"""An instance inherits from the test that starts it, and not from an earlier one."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.parity.differences import differs

pytestmark = pytest.mark.slow

AFTER_ANOTHER = """
import os, pytest_flux
from datetime import timedelta

os.environ.update(TZ="CET-1", LC_ALL="C", PYTHONUTF8="0")
with pytest_flux.start(broker="embedded"):
    os.environ.update(TZ="UTC0", LC_ALL="C.UTF-8", PYTHONUTF8="1", WORD={word!a})
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        flux.run(["flux", "cron", "at", "now + 90 min", "true"], check=True)
        assert flux.clock.next_event() - flux.clock.now() == timedelta(minutes=90)
"""


@pytest.mark.parametrize("word", ["plain", "größe"], ids=["time zone", "encoding"])
def test_the_first_instance_leaves_no_trace_in_the_fork_server(word):
    subprocess.run([sys.executable, "-Xutf8", "-c", AFTER_ANOTHER.format(word=word)], check=True, timeout=120)


def test_an_instance_that_was_started_in_advance_is_not_used_with_another_umask(pytester, run_pytest):
    pytester.makepyfile("""
        import os, pytest

        @pytest.fixture(params=["0022", "0077", "0002"])
        def umask(request):
            before = os.umask(int(request.param, 8))
            yield request.param
            os.umask(before)

        def test(umask, flux_instance):
            assert flux_instance.run("flux exec -r0 sh -c umask").stdout.strip() == umask
    """)
    run_pytest("--flux-broker=embedded", "--flux-prestart=1").assert_outcomes(passed=3)


@pytest.fixture
def run_in_closed_directory(tmp_path):
    prefix = []
    if os.getuid() == 0:
        prefix = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"]
        if not shutil.which("setpriv") or subprocess.call([*prefix, sys.executable, "-c", "import pytest_flux"]):
            pytest.skip("root cannot give up its access to all directories")

    def run(*arguments):
        command = ["sh", "-c", 'chmod 0 . && exec "$@"', "sh", *prefix, sys.executable, *arguments]
        return subprocess.check_output(command, cwd=tmp_path, text=True, timeout=120)

    yield run
    tmp_path.chmod(0o700)


def test_flux_start_in_a_closed_directory(engine, run_in_closed_directory):
    script = "flux run --cwd=/ --env=PATH=bin pwd && flux exec --dir=/ bin/pwd && flux run pwd"
    output = run_in_closed_directory("-m", "pytest_flux", f"--broker={engine}", "-s1", "sh", "-c", script)
    *chosen, fallback = output.split()
    assert chosen == ["/", "/"]
    assert (fallback == os.path.realpath("/tmp")) != differs(engine, "nothing runs in /tmp by accident")


def test_the_library_in_a_closed_directory(run_in_closed_directory):
    program = "import pytest_flux\nwith pytest_flux.start(broker='embedded') as flux: flux.submit('true').check()"
    run_in_closed_directory("-c", program)
