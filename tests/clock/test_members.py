"""Under follow(processes=True), Python processes join the clock and declare their waits."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from contextlib import contextmanager

import pytest

from pytest_flux import ClockError, JobTimeout, flux_instance, start
from pytest_flux.clock.commands.date import at_time
from pytest_flux.clock.driving.link import Link
from pytest_flux.environment import following
from pytest_flux.faults import kill
from pytest_flux.system import process_table, unpatched
from tests.clock.members import HOUR, output_of, python, sees_timeouts

pytest.importorskip("time_machine")

instance = flux_instance(broker="embedded", clock="manual", scope="module")


@pytest.fixture
def flux(instance):
    with instance.environ(), instance.clock.follow(processes=True):
        yield instance


@pytest.mark.slow
def test_a_child_sees_the_clocks_of_the_test(flux):
    script = """
        import datetime, time
        time.sleep(3600)
        print(time.time(), datetime.datetime.now().timestamp(), time.mktime(time.localtime()), time.monotonic())
        print(datetime.date.today(), time.strftime("%F"), type(datetime.datetime.now()).__module__)
    """
    begin = time.time()
    *dates, monotonic, today, formatted, module = output_of(script)
    assert time.time() - begin == HOUR
    assert [float(date) for date in dates] == [pytest.approx(time.time(), abs=2)] * 3
    assert float(monotonic) == pytest.approx(time.monotonic(), abs=2)
    assert (today, formatted, module) == (time.strftime("%F"), time.strftime("%F"), "datetime")


@pytest.mark.slow
def test_the_waits_of_a_child_are_virtual(flux):
    script = """
        import asyncio, multiprocessing, select, subprocess, threading, time
        waits = [
            threading.Event().wait,
            multiprocessing.get_context("fork").Event().wait,
            lambda seconds: asyncio.run(asyncio.sleep(seconds)),
            lambda seconds: select.select([], [], [], seconds),
            lambda seconds: select.poll().poll(seconds * 1000),
            lambda seconds: subprocess.run(["sleep", str(seconds)]),
        ]
        for wait in waits:
            begin = time.time()
            wait(3600)
            print(time.time() - begin)
    """
    assert [float(word) for word in output_of(script)] == [HOUR] * 6


@pytest.mark.slow
def test_polling_does_not_involve_the_instance(flux, monkeypatch):
    """A child that sleeps in a loop advances time locally; the instance catches up when the child queries it."""
    from pytest_flux.clock.driving.members import Members

    if not os.path.exists("/proc/self/io"):
        pytest.skip("needs /proc/self/io")
    wakes, send = [], Members._send
    monkeypatch.setattr(Members, "_send", lambda *arguments: wakes.append(send(*arguments)))
    script = """
        import subprocess, time
        for _ in range(3600):
            time.sleep(1)
        print(time.time(), subprocess.check_output(["flux", "clock", "now", "--raw"], text=True))
    """
    own, instances = map(float, output_of(script))
    assert instances == pytest.approx(own, abs=2)
    assert 0 < len(wakes) < 100


@pytest.mark.slow
def test_a_child_that_polls_does_not_outrun_the_process_that_it_wakes(flux):
    script = """
        import os, time
        (question, ask), (answer, reply) = os.pipe(), os.pipe()
        if not os.fork():
            os.read(question, 1)
            sum(range(1_000_000))
            os.write(reply, b"%f" % time.time())
            os._exit(0)
        for count in range(2000):
            time.sleep(1)
            if count == 100:
                os.write(ask, b"?")
                asked = time.time()
        print(float(os.read(answer, 100)) - asked)
        os.wait()
    """
    assert float(output_of(script)[0]) < 1


@pytest.mark.slow
def test_idle_workers_do_not_slow_the_clock(flux):
    script = """
        import socket, sys, threading
        pair = socket.socketpair()
        threading.Thread(target=pair[0].recv, args=[1], daemon=True).start()
        sys.stdin.read()
    """
    with subprocess.Popen(python(script), stdin=subprocess.PIPE) as worker:
        time.sleep(86400)
        assert worker.poll() is None


@pytest.mark.slow
def test_a_detached_daemon_misses_no_poll(flux, tmp_path):
    script = """
        import sys, time
        for _ in range(5):
            time.sleep(600)
            with open(sys.argv[1], "a") as file:
                print(time.time(), file=file)
    """
    begin = time.time()
    subprocess.run(["sh", "-c", '"$@" >/dev/null 2>&1 &', "sh", *python(script, tmp_path / "log")], check=True)
    flux.clock.advance("1h")
    polls = [float(word) - begin for word in (tmp_path / "log").read_text().split()]
    assert polls == pytest.approx([600, 1200, 1800, 2400, 3000], abs=30)
    assert time.time() - begin == pytest.approx(3600, abs=0.001)


@pytest.mark.slow
def test_a_task_joins_whatever_its_environment(flux):
    job = flux.submit(python("import time; time.sleep(3600)"), env={}, time_limit="2h")
    assert flux.wait_all()[-1].status == "COMPLETED"
    assert job.runtime.total_seconds() == HOUR


@pytest.mark.slow
@pytest.mark.parametrize("call", ["run_until", "wait_all"])
def test_a_child_that_polls_at_the_last_event_does_not_run_ahead(flux, call):
    begin, job = time.time(), flux.submit_mock("1h")
    with subprocess.Popen(python("import time\nfor _ in range(120): time.sleep(60)")):
        if call == "run_until":
            flux.clock.run_until(lambda: job.state == "INACTIVE")
        else:
            flux.wait_all()
        assert time.time() - begin == HOUR


@pytest.mark.slow
def test_run_until_sees_what_a_child_does(flux, tmp_path):
    begin, path = time.time(), tmp_path / "done"
    script = "import sys, time; time.sleep(3600); open(sys.argv[1], 'w').write('x'); time.sleep(3600)"
    with subprocess.Popen(python(script, path), env={}):
        with pytest.raises(ClockError, match="takes longer than 30m"):
            flux.clock.run_until(path.exists, limit="30m")
        flux.clock.run_until(path.exists)
        assert time.time() - begin == HOUR


@pytest.mark.slow
def test_the_users_sitecustomize_runs(flux, tmp_path):
    (tmp_path / "sitecustomize.py").write_text("mark = 'own'")
    script = "import sitecustomize, time; print(sitecustomize.mark, time.gmtime().tm_year)"
    assert output_of(script, env={"PYTHONPATH": str(tmp_path)}) == ["own", "2000"]


@pytest.mark.slow
def test_our_commands_do_not_join(flux):
    imports = flux.run("flux getattr size", env={**flux.env, "PYTHONPROFILEIMPORTTIME": "1"}).stderr
    assert "sitecustomize" in imports
    assert "pytest_flux.clock" not in imports


@pytest.mark.slow
def test_a_survivor_returns_to_real_time(instance):
    script = """
        import time
        begin = time.monotonic()
        time.sleep(3600.3)
        print(time.monotonic() - begin, time.gmtime().tm_year)
    """
    with instance.clock.follow(processes=True):
        child = subprocess.Popen(python(script), stdout=subprocess.PIPE, text=True)
        time.sleep(3600)
    assert following.VARIABLE not in os.environ
    slept, year = child.communicate(timeout=60)[0].split()
    assert 3600.3 <= float(slept) < 3660
    assert int(year) > 2020


@pytest.mark.slow
def test_a_child_can_use_time_machine(flux):
    script = """
        import sys, time
        sys.modules["pytest"] = None
        import time_machine
        with time_machine.travel(86400 * 400):
            print(time.gmtime().tm_year)
        print(time.gmtime().tm_year)
    """
    assert output_of(script) == ["1971", "2000"]


@pytest.mark.slow
@pytest.mark.parametrize("method", ["fork", "spawn", "forkserver"])
def test_multiprocessing_child_follows_clock(pytester, method):
    """A child sleeps in virtual time, even if the servers of multiprocessing were started before ``follow()``.

    The test runs in a subprocess because those servers stay until the interpreter exits.
    """
    script = f"""
        import multiprocessing, time, pytest_flux
        def work(results):
            time.sleep(3600)
            results.put(time.time())
        if __name__ == "__main__":
            context = multiprocessing.get_context({method!r})
            (earlier := context.Process(target=int)).start()
            earlier.join()
            with pytest_flux.start(broker="embedded", clock="manual") as flux, flux.clock.follow(processes=True):
                begin, results = time.time(), context.Queue()
                (process := context.Process(target=work, args=[results])).start()
                assert 3600 <= results.get(timeout=7200) - begin < 3660
                process.join()
    """
    assert pytester.runpython(pytester.makepyfile(script)).ret == 0


@pytest.mark.slow
def test_flux_start():
    script = "import sys, time; time.sleep(86400); print(time.gmtime().tm_yday); sys.exit(3)"
    launcher = [sys.executable, "-m", "pytest_flux.launcher.flux_start", "--broker=embedded", "--clock=follow"]
    done = subprocess.run([*launcher, *python(script)], capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (3, "2\n")


@pytest.mark.slow
def test_children_of_a_killed_test_return_to_real_time(tmp_path):
    script = """
        import os, subprocess, sys, time, pytest_flux
        flux = pytest_flux.start(broker="embedded", clock="manual")
        with flux.clock.follow(processes=True):
            # A program with this variable belongs to the instance, and would be killed with it.
            env = {name: value for name, value in os.environ.items() if name != "FLUX_START_URI"}
            subprocess.Popen([sys.executable, "-c", "import time; time.sleep(3600.2); print('woken')"], env=env)
            time.sleep(3600)
            os.kill(os.getpid(), 9)
    """
    assert subprocess.run(python(script), stdout=subprocess.PIPE, text=True).stdout == "woken\n"


@pytest.mark.slow
def test_the_option_applies_to_an_inner_block(instance):
    """With ``follow(processes=True)`` nested in ``follow()``, only children of the inner block use virtual time."""
    with instance.clock.follow():
        begin = time.monotonic()
        time.sleep(60)
        with instance.clock.follow(processes=True):
            assert output_of("import time; time.sleep(3480); print(time.gmtime().tm_year)") == ["2000"]
        assert int(output_of("import time; print(time.gmtime().tm_year)")[0]) > 2020
        time.sleep(60)
        assert time.monotonic() - begin == HOUR


@pytest.mark.slow
def test_the_alarms_of_a_child_are_virtual(flux):
    script = """
        import signal, time
        begin = time.time()
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        signal.alarm(60)
        print(signal.alarm(3600))
        try:
            time.sleep(86400)
        except KeyboardInterrupt:
            print(time.time() - begin, signal.alarm(0))
    """
    assert [float(word) for word in output_of(script)] == [pytest.approx(60, abs=2), HOUR, 0]


@pytest.mark.slow
@pytest.mark.skipif(not process_table.has_proc(), reason="needs /proc")
def test_a_process_that_holds_the_clock_is_named():
    with start(broker="embedded", clock="manual") as flux:
        flux.submit(python("import socket; pair = socket.socketpair(); pair[0].recv(1)"))
        flux.submit_mock("1h")
        clock = type(flux.clock)(lambda: flux.client, 1.0)
        begin = unpatched.time.monotonic()
        with clock.follow(), pytest.raises(ClockError, match=r"process \d+ \(python.* waiting for.*processes=True"):
            time.sleep(3600)
        assert unpatched.time.monotonic() - begin >= 1


@pytest.mark.slow
def test_a_program_with_a_preexec_fn_is_no_member(flux):
    job, begin = flux.submit_mock("1h"), time.time()
    subprocess.run(["flux", "job", "wait-event", "--quiet", str(job), "clean"], preexec_fn=os.setsid, check=True)
    assert time.time() - begin == HOUR


@pytest.mark.slow
def test_a_task_can_sleep_while_it_is_being_killed(flux):
    script = """
        import signal, sys, time
        def save(*_):
            time.sleep(0.1)
            print("saved", signal.getsignal(signal.SIGALRM) is save)
            sys.exit()
        signal.signal(signal.SIGALRM, save)
        time.sleep(86400)
    """
    job = flux.submit(python(script), time_limit="1h")
    assert job.wait().status == "TIMEOUT"
    assert job.output().stdout == b"saved True\n"


@pytest.mark.slow
def test_polls_that_make_time_crawl_fail_the_test(instance):
    script = "import time\nwhile True: time.sleep(0.001); print(flush=True)"
    job, clock = instance.submit_mock("1d"), type(instance.clock)(lambda: instance.client, 1.0)
    with clock.follow(processes=True), pytest.raises(ClockError, match=r"\(python.* polls many .*stretch=True"):
        subprocess.run(python(script), stdout=subprocess.DEVNULL)
    job.cancel()


@pytest.mark.slow
def test_pytest_can_be_a_member(flux, tmp_path):
    (tmp_path / "test_sleep.py").write_text("import time\ndef test_sleep(): time.sleep(86400)")
    command = [sys.executable, "-m", "pytest", "-q", "-Werror::pytest.PytestAssertRewriteWarning"]
    assert subprocess.run(command, cwd=tmp_path).returncode == 0


@pytest.mark.slow
def test_clock_gettime(flux):
    script = "import os, time; time.sleep(3600); print(time.clock_gettime(time.CLOCK_MONOTONIC), os.times().elapsed)"
    begin, elapsed = time.clock_gettime(time.CLOCK_MONOTONIC), os.times().elapsed
    monotonic, times = map(float, output_of(script))
    assert [monotonic - begin, times - elapsed] == [HOUR, HOUR]
    assert os.times().elapsed - elapsed == HOUR
    assert time.clock_gettime_ns(time.CLOCK_MONOTONIC) / 1e9 - begin == HOUR


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="the numbers are those of Linux")
@pytest.mark.parametrize("read", ["clock_gettime({})", "clock_gettime_ns({}) / 1e9"])
def test_the_raw_and_coarse_clocks(flux, read):
    clocks = f"[time.{read.format('clock')} for clock in (4, 5, 6, 7, 11)]"
    script = f"import time; begin = {clocks}; time.sleep(3600); print(*map(float.__sub__, {clocks}, begin))"
    assert [float(word) for word in output_of(script)] == [HOUR] * 5


def test_an_auto_clock_jumps_to_a_fault_beside_an_endless_job():
    with start(broker="embedded", clock="auto") as flux:
        flux.faults.add(kill(job=1, at="90m"))
        assert flux.submit(["sleep", "inf"]).wait(timeout=30).returncode != 0


@pytest.mark.slow
def test_stretched_polls_for_input_are_few_although_the_process_is_active(instance):
    script = """
        import os, select, threading, time
        def beat():
            while True:
                time.sleep(5)
                os.kill(os.getpid(), 0)
        threading.Thread(target=beat, daemon=True).start()
        end, polls, pipe = time.time() + 60, 0, os.pipe()
        while time.time() < end:
            select.select(pipe[:1], [], [], 0.01)
            polls += 1
        print(polls)
    """
    with instance.clock.follow(processes=True, stretch=True):
        assert int(output_of(script)[0]) < 200


@pytest.mark.slow
@pytest.mark.parametrize(
    "script",
    [
        "import os, signal; signal.alarm(3600); os.execvp('sleep', ['sleep', '2h'])",
        (
            "import os, signal, subprocess as s; os.kill(os.getpid(), -s.call(['sleep', '2h'], preexec_fn=lambda: "
            "signal.alarm(3600)))"
        ),
    ],
    ids=["exec", "preexec_fn"],
)
def test_an_alarm_outlives_exec(flux, script):
    begin = time.time()
    assert subprocess.run(python(script)).returncode == -signal.SIGALRM
    assert time.time() - begin == HOUR


@pytest.mark.slow
def test_run_until_sees_a_file_that_a_polling_child_creates(flux, tmp_path):
    begin, path = time.time(), tmp_path / "done"
    script = "import sys, time\nfor n in range(20): time.sleep(360); n == 9 and open(sys.argv[1], 'w').close()"
    with subprocess.Popen(python(script, path)):
        flux.clock.run_until(path.exists)
        assert time.time() - begin == HOUR


@pytest.mark.slow
def test_flux_executor_shuts_down_with_its_last_job(flux):
    pytest.importorskip("flux.job")
    script = """
        import flux.job, os
        spec = flux.job.JobspecV1.from_command(["sleep", "1h"])
        spec.environment = dict(os.environ)
        with flux.job.FluxExecutor() as executor:
            executor.submit(spec)
    """
    begin = time.time()
    output_of(script)
    assert time.time() - begin == HOUR


@pytest.mark.slow
def test_the_command_that_advances_the_clock_skips_no_deadline(flux):
    job = flux.submit(python("import time\nfor _ in range(3): time.sleep(600)"), time_limit="1h")
    begin = time.time()
    flux.run("flux clock advance 2h", check=True)
    assert (job.status, time.time() - begin) == ("COMPLETED", pytest.approx(7200, abs=30))


@pytest.mark.slow
def test_a_module_that_changes_an_hour_later_is_compiled_again(flux, tmp_path):
    script = """
        import sys, time
        sys.dont_write_bytecode = False
        for value in range(5):
            open("changing.py", "w").write(f"print({value})")
            import changing
            del sys.modules["changing"]
            time.sleep(3600)
    """
    assert output_of(script, cwd=tmp_path) == list("01234")


@pytest.mark.slow
def test_a_timeout_says_that_it_was_virtual(flux):
    with pytest.raises(subprocess.TimeoutExpired, match="seconds of virtual time"):
        flux.run(["sleep", "1h"], timeout=25)


@pytest.mark.parametrize(
    ("text", "day"),
    [
        ("next monday", "2000-01-03"),
        ("last Friday 10:00", "1999-12-31"),
        ("saturday", "2000-01-01"),
        ("next sat", "2000-01-08"),
        ("last saturday", "1999-12-25"),
        ("12/25", "2000-12-25"),
    ],
)
@pytest.mark.skipif(sys.platform != "linux", reason="needs GNU date")
def test_days_count_from_the_virtual_date(text, day):
    arguments = at_time(["-u", "-d", text, "+%F"], 946_684_800 * 10**9)
    assert subprocess.check_output(["date", *arguments], text=True).strip() == day


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("timeout", path=os.defpath), reason="needs timeout(1)")
def test_only_a_few_bare_seconds_around_python_guard_against_a_hang(flux):
    hour = python("import time; time.sleep(3600)")
    with pytest.warns(UserWarning, match="`timeout 60 python` is taken for a guard.* `timeout 60s`"):
        assert subprocess.run(["timeout", "60", *hour]).returncode == 0
    assert subprocess.run(["timeout", "61", *hour]).returncode == 124


@pytest.mark.slow
def test_a_wait_that_begins_as_the_process_leaves_the_clock_does_not_expire(flux):
    """Regression test: an alarm's thread started to wait during ``exec()``, and the alarm fired an hour early."""
    script = """
        import threading
        from pytest_flux import clock
        joining, member = clock.patching.joining, clock.following.member
        begin_wait = member.Member._begin_wait
        def begin_after_leaving(*arguments, **keywords):
            if threading.current_thread().name == "late":
                joining.leave_clock()
                begin_wait(*arguments, **keywords)
                print(arguments[2].is_over)
                has_begun.release()
            else:
                begin_wait(*arguments, **keywords)
        member.Member._begin_wait = begin_after_leaving
        (has_begun := threading.Lock()).acquire()
        threading.Thread(target=threading.Event().wait, args=[3600], name="late", daemon=True).start()
        has_begun.acquire()
    """
    assert output_of(script) == ["False"]


@pytest.mark.slow
@pytest.mark.skipif(not (sees_timeouts() and shutil.which("perl")), reason="needs perl, and /proc/PID/syscall")
def test_time_does_not_jump_over_the_timeout_of_a_program_that_cannot_join(flux):
    script = """$pid = open(P, "-|", "sleep", "1h"); vec($in, fileno(P), 1) = 1;
        print scalar(select($in, undef, undef, 0.5)); kill 9, $pid"""
    assert flux.run(["perl", "-e", script], check=True).stdout == "0"


@pytest.mark.slow
@pytest.mark.skipif(not sees_timeouts(), reason="needs /proc/PID/syscall")
def test_a_child_can_wait_for_its_alarm(flux):
    script = "from signal import *; pthread_sigmask(SIG_BLOCK, [SIGALRM]); alarm(3600); sigwait([SIGALRM])"
    begin = time.time()
    output_of(script)
    assert time.time() - begin == HOUR


@pytest.mark.slow
def test_time_does_not_jump_over_an_orphan_of_a_job(flux, tmp_path):
    job = flux.submit("( (/bin/sleep 0.5; touch done) & ); sleep 1h; test -e done", cwd=tmp_path)
    assert job.wait() == 0


def test_clocks_that_were_imported_by_name_before_the_block(instance, monkeypatch):
    monkeypatch.setitem(sys.modules, "tool", tool := type(sys)("tool"))
    exec("from time import asctime, clock_gettime, clock_gettime_ns, ctime", vars(tool))
    before = dict(vars(tool))
    with instance.clock.follow():
        with instance.clock.follow():
            seconds, nanoseconds = (
                tool.clock_gettime(time.CLOCK_MONOTONIC),
                tool.clock_gettime_ns(time.CLOCK_MONOTONIC),
            )
        time.sleep(3600)
        assert tool.clock_gettime(time.CLOCK_MONOTONIC) - seconds == pytest.approx(3600)
        assert tool.clock_gettime_ns(time.CLOCK_MONOTONIC) - nanoseconds == pytest.approx(3600e9)
        assert tool.ctime() == tool.asctime() == time.ctime(instance.clock.now().timestamp())
    assert all(vars(tool)[name] is each for name, each in before.items())


def test_dates_as_strings(flux):
    assert time.ctime() == time.ctime(None) == time.asctime() == time.ctime(flux.clock.now().timestamp())
    assert time.asctime(time.gmtime(0)) == "Thu Jan  1 00:00:00 1970"


@pytest.mark.slow
def test_a_forked_child_does_not_declare_the_waits_of_its_parent(flux):
    script = """
        import os, queue, threading, time
        records = queue.Queue()
        threading.Thread(target=records.get, daemon=True).start()
        time.sleep(1)
        if os.fork() == 0:
            time.sleep(5)
            records.put("this notifies a thread that only the parent has")
            os._exit(0)
        time.sleep(60)
        print("woken")
    """
    assert output_of(script, timeout=3600) == ["woken"]


@pytest.mark.slow
def test_a_forked_child_can_join_the_threads_of_its_parent(flux):
    """``join()`` returns in the child. In many Python versions, multiprocessing children call it at exit."""
    script = """
        import os, threading
        thread = threading.Thread(target=threading.Event().wait, daemon=True)
        thread.start()
        if os.fork() == 0:
            thread.join()
            os._exit(0)
        print(os.wait()[1])
    """
    assert output_of(script, timeout=3600) == ["0"]


@pytest.mark.slow
def test_the_elapsed_time_of_os_times_is_continuous(instance):
    with instance.clock.follow():
        time.sleep(3600)
        time.monotonic()
    for _ in range(2):
        before = os.times().elapsed
        with instance.clock.follow(processes=True):
            time.sleep(3600)
            inside = os.times().elapsed
            assert eval("os.times().elapsed", {"__name__": "pluggy", "os": os}) < before + 600
        assert inside - before == HOUR
        assert inside <= os.times().elapsed < inside + 600


@contextmanager
def daemon(polls=2000):
    with subprocess.Popen(python(f"import time\nfor _ in range({polls}): time.sleep(60)")) as process:
        try:
            yield
        finally:
            process.kill()


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0, 3600])
def test_wait_all_returns_at_the_end_of_a_python_job(flux, seconds):
    begin = time.time()
    flux.submit(python(f"import time\nwhile time.process_time() < 0.3: pass\ntime.sleep({seconds})"))
    if seconds:
        # The older process wakes first.
        flux.clock.advance(0)
    with daemon():
        flux.wait_all()
        assert time.time() - begin == pytest.approx(seconds, abs=30)


@pytest.mark.slow
def test_wait_all_times_out_beside_an_endless_poller(flux):
    job = flux.submit(["sleep", "inf"])
    with daemon(10**12), pytest.raises(JobTimeout, match="within 2 s"):
        flux.wait_all(timeout=2)
    job.cancel()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seconds", "expected"), [(3600, 3640), pytest.param(30 * 86400, 30 * 86400 + 30, marks=pytest.mark.heavy)]
)
def test_run_until_sees_what_a_monitor_thread_has_found(flux_instance_factory, seconds, expected):
    # The thread's connection lasts as long as the instance.
    flux = flux_instance_factory(broker="embedded", clock="manual")
    with flux.clock.follow(processes=True):
        begin, job, states, stop = time.time(), flux.submit_mock(seconds), set(), threading.Event()

        def monitor():
            while not stop.wait(70):
                if time.time() - begin > seconds - 3600:
                    states.add(job.state)

        thread = threading.Thread(target=monitor)
        thread.start()
        try:
            flux.clock.run_until(lambda: "INACTIVE" in states, limit=2 * seconds)
            assert time.time() - begin == pytest.approx(expected, abs=30)
        finally:
            stop.set()
            thread.join()


@pytest.mark.slow
def test_run_until_checks_rarely_beside_an_idle_daemon(flux):
    job, states = flux.submit_mock("8h"), []
    with daemon():
        flux.clock.run_until(lambda: states.append(job.state) or "INACTIVE" in states)
    assert len(states) < 50


@pytest.mark.slow
def test_a_job_that_an_event_starts_sees_the_time_of_that_event(flux, monkeypatch, tmp_path):
    begin, ask = time.time(), Link._ask

    def answer_late(link, payload):
        state = ask(link, payload)
        while link.reached < state["now"] * 1e6 - 1e9 and link.members and not path.exists():
            unpatched.time.sleep(0.01)
        return state

    path = tmp_path / "started"
    monkeypatch.setattr(Link, "_ask", answer_late)
    script = "import os, sys, time; print(time.time()); os.mkfifo(sys.argv[1])"
    job = flux.submit(python(script, path), dependency=f"afterok:{flux.submit_mock('1h').id}")
    flux.wait_all()
    assert float(job.output().stdout) - begin == HOUR


@pytest.mark.slow
@pytest.mark.parametrize("processes", [False, True])
@pytest.mark.parametrize("tests", ["", "-mmin -5", "-printf '%.0TY'"])
def test_find_keeps_the_environment(instance, tmp_path, processes, tests):
    function = "f() { echo ${PYTEST_FLUX_CLOCK:+clock} $PYTEST_FLUX_ENVIRON; }; export -f f"
    script = f"{function}; touch new; find new {tests} -exec bash -c f ';'"
    with instance.clock.follow(processes=processes):
        assert instance.run(["bash", "-c", script], cwd=tmp_path, check=True).stdout == "clock\n"


@pytest.mark.slow
def test_without_the_option_date_shows_real_time(instance):
    with instance.environ(), instance.clock.follow():
        assert time.gmtime().tm_year == 2000
        assert int(subprocess.check_output(["date", "+%Y"])) > 2020
