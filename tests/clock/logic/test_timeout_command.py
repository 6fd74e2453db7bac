"""The decisions of our ``timeout``, with scripted signals, processes and alarms."""

from __future__ import annotations

import errno
import math
import os
import signal
import sys
from unittest import mock

import pytest

from pytest_flux.clock.commands import timeout

CHILD, GROUP = 5, 0
TERM, KILL, CONT = signal.SIGTERM, signal.SIGKILL, signal.SIGCONT


@pytest.fixture(autouse=True)
def recent_coreutils(monkeypatch):
    monkeypatch.setattr(timeout, "_has_short_option", lambda _: True)


@pytest.mark.parametrize(
    ("line", "options", "operands"),
    [
        ("-fvk1 -s 9 5 -x", {"f": "vk1", "v": "k1", "k": "1", "s": "9"}, "5 -x"),
        ("--kill=1 --signal 9 --verb -- -5", {"k": "1", "s": "9", "v": ""}, "-5"),
        ("- a", {}, "- a"),
        ("-k1", {"k": "1"}, ""),
    ],
)
def test_options(line, options, operands):
    assert timeout.parse_options(line.split()) == (options, operands.split())


@pytest.mark.parametrize("line", ["--foreground=1 5", "--ver 5", "-x 5", "-k", f"-s{signal.NSIG} 5 a"])
def test_invalid_options(line):
    with pytest.raises(ValueError, match=r"^-|^\d+$"):
        timeout.Timeout(line.split())


@pytest.fixture
def system(monkeypatch):
    """Replace the modules through which the command acts. ``handlers`` has the signal handlers that it sets."""
    system = mock.Mock(handlers={}, waitstatus_to_exitcode=os.waitstatus_to_exitcode, strerror=os.strerror)
    system.configure_mock(
        **{name: value for name, value in vars(signal).items() if name.startswith(("SIG", "Sig", "valid_signals"))}
    )
    system.configure_mock(signal=system.handlers.__setitem__, pipe=lambda: (3, 4), getpid=lambda: 1)
    system.posix_spawnp.return_value, system.is_abandoned.return_value = CHILD, False
    for name in ("os", "signal", "select", "time"):
        monkeypatch.setattr(timeout, name, system)
    for name in ("start_alarm", "is_abandoned"):
        monkeypatch.setattr(timeout, name, getattr(system, name))
    monkeypatch.setitem(sys.modules, "resource", system)
    return system


def run(system, options, *events, status=0):
    """Run a command that exits after ``events``: signals, or "ring". Return the exit code and the signals sent."""
    system.waitpid.side_effect = [*[(0, 0)] * (len(events) + 1), (CHILD, status)]
    system.read.side_effect = [*(BlockingIOError if each == "ring" else [each] for each in events), [signal.SIGCHLD]]
    with mock.patch.object(timeout, "Alarm", system.Alarm):
        code = timeout.Timeout([*options.split(), "60", "command"]).run({})
    return code, [call.args for call in system.kill.mock_calls]


def to_all(number):
    return [(CHILD, number), (GROUP, number), *[(GROUP, CONT)] * (number != KILL)]


@pytest.mark.parametrize(
    ("options", "events", "status", "code", "sent", "alarms"),
    [
        ("", [], 0, 0, [], []),
        ("-p", ["ring"], 0, 0, to_all(TERM), [math.inf]),
        ("-f", [signal.SIGALRM], TERM, 124, [(CHILD, TERM)], [math.inf]),
        ("-k5", ["ring", "ring"], KILL, 137, to_all(TERM) + to_all(KILL), [5, math.inf]),
        ("", [signal.SIGINT], 3 << 8, 3, to_all(signal.SIGINT), []),
        ("-k5", [signal.SIGINT], 0, 0, to_all(signal.SIGINT), [5]),
        ("", [], TERM, 143, [(1, TERM)], []),
    ],
)
def test_signals_and_exit_codes(system, options, events, status, code, sent, alarms):
    assert run(system, options, *events, status=status) == (code, sent)
    assert [call.args[0] for call in system.Alarm.call_args_list] == [60, *alarms]
    assert (system.Alarm().close.call_count, system.setpgid.called) == (len(alarms), options != "-f")
    assert KILL not in system.handlers


def test_the_handlers(system):
    run(system, "", signal.SIGINT, status=signal.SIGQUIT)
    ignored = {number for number, handler in system.handlers.items() if handler == signal.SIG_IGN}
    assert ignored == {signal.SIGTTIN, signal.SIGTTOU, signal.SIGINT, CONT}
    assert (system.handlers[signal.SIGQUIT], system.setrlimit.called) == (signal.SIG_DFL, True)
    assert [call.args for call in system.set_blocking.mock_calls] == [(3, False), (4, False)]
    system.set_wakeup_fd.assert_called_once_with(4)


@pytest.mark.parametrize(
    ("has_clock", "is_abandoned", "code"), [(False, True, 124), (False, False, 0), (True, True, 0)]
)
def test_a_command_that_nobody_waits_for_is_ended_once(system, has_clock, is_abandoned, code):
    system.Alarm.return_value.connection, system.is_abandoned.return_value = has_clock or None, is_abandoned
    assert run(system, "-f", signal.SIGCHLD) == (code, [(CHILD, TERM)] * bool(code))


def test_other_errors_of_the_start_are_not_left_to_a_shell(system):
    system.posix_spawnp.side_effect = OSError(errno.EACCES, "denied")
    assert run(system, "") == (126, [])


def test_an_alarm_counts_real_time_once_the_instance_has_exited(system):
    system.monotonic.return_value, poll, connection = 100, system.poll(), system.start_alarm()
    connection.fileno.return_value, connection.recv.side_effect = 7, [b"ring", b""]
    poll.poll.side_effect = [[(3, 1)], [(7, 1)], [(7, 1)], [], []]
    alarm = timeout.Alarm(0.125)
    assert [alarm.wait(3) for _ in range(4)] == [False, True, False, False]
    assert (connection.close.call_count, poll.poll.call_args.args) == (1, (125,))
    assert [call.args[0] for call in poll.register.mock_calls] == [3, 7] * 3 + [3]
    system.monotonic.return_value = 100.125
    assert alarm.wait(3)
