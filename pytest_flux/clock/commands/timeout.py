"""timeout(1) on the virtual clock, with the options, signals and exit codes of GNU coreutils.

The system's command measures real time, so the clock would jump past its limit, and a command that is too slow would
succeed. Ours asks the clock for an alarm. The clock must not jump to that alarm while the command is still working,
so the request also makes the clock watch this process and its descendants, as it watches those of jobs.
"""

from __future__ import annotations

import errno
import math
import sys
from typing import TYPE_CHECKING

from pytest_flux.clock.commands.common import (
    find_real_command,
    original_environ,
    parse_duration,
    run_real_command,
    set_process_name,
)
from pytest_flux.environment.clock_socket import ORPHAN_RECHECK, is_abandoned, start_alarm
from pytest_flux.system.unpatched import os, select, signal, time

if TYPE_CHECKING:
    from pytest_flux.system.sockets import socket

_TIMED_OUT, _CANNOT_RUN, _NOT_FOUND = 124, 126, 127

_LONG_OPTIONS = {"foreground": "f", "kill-after": "k", "preserve-status": "p", "signal": "s", "verbose": "v"}
_FORWARDED = (signal.SIGINT, signal.SIGQUIT, signal.SIGHUP, signal.SIGTERM)


def parse_options(arguments: list[str]) -> tuple[dict[str, str], list[str]]:
    """Return the options, by their letters, and the operands. Raises ValueError."""
    options, words = {}, list(arguments)
    while words and words[0].startswith("-") and words[0] != "-":
        word = words.pop(0)
        if word == "--":
            break
        if word.startswith("--"):
            name, has_value, value = word[2:].partition("=")
            (letter,) = (letter for full, letter in _LONG_OPTIONS.items() if full.startswith(name))
            if (has_value and letter not in "ks") or "version".startswith(name):
                raise ValueError(word)
        else:
            letter, value = word[1], word[2:]
            has_value = value
            if letter in "fp" and not _has_short_option(letter):
                raise ValueError(word)
            if letter in "fpv" and value:
                if value.startswith("-"):
                    raise ValueError(word)
                words.insert(0, f"-{value}")
        if letter not in _LONG_OPTIONS.values() or (letter in "ks" and not (has_value or words)):
            raise ValueError(word)
        options[letter] = words.pop(0) if letter in "ks" and not has_value else value
        # A later option replaces this value, which must be valid all the same.
        if letter in "ks":
            (parse_duration if letter == "k" else parse_signal)(options[letter])
    return options, words


def _has_short_option(letter: str) -> bool:
    """Whether the system's command accepts ``-f`` or ``-p``, which only recent releases of coreutils have."""
    from pytest_flux.system.unpatched import subprocess

    path = find_real_command("timeout")
    return path is None or not subprocess.run([path, f"-{letter}", "--version"], capture_output=True).returncode


def parse_signal(word: str) -> int:
    """The number of a signal that is given by name, by number, or as an exit code. Raises ValueError."""
    if not word.isascii():
        raise ValueError(word)
    name = word.upper().removeprefix("SIG")
    if word.isdigit() and int(word) < 2**31:
        # Most shells add 128 to the number of a signal, and ksh adds 256.
        number = int(word) & (0xFF if int(word) >= 0xFF else 0x7F)
    else:
        number = int(name) if name.isdigit() else _number_of_signal(name)
    if number and number not in signal.valid_signals():
        raise ValueError(word)
    return number


def _number_of_signal(name: str) -> int:
    if name == "EXIT":
        return 0
    base, offset = (name[:5], name[5:]) if name.startswith(("RTMIN", "RTMAX")) else (name, "")
    # Python lacks this name before 3.11.
    number = 16 if name == "STKFLT" and sys.platform == "linux" else signal.Signals.__members__.get(f"SIG{base}")
    if number is None or (offset and not (offset[-1].isdigit() and "_" not in offset)):
        raise ValueError(name)
    number += int(offset or 0)
    if offset and not signal.SIGRTMIN <= number <= signal.SIGRTMAX:
        raise ValueError(name)
    return int(number)


class Alarm:
    """Expires after ``seconds`` on the clock. If the instance has exited, real time counts instead."""

    def __init__(self, seconds: float) -> None:
        self.connection: socket | None = start_alarm(seconds, or_real=True, watch=True)
        self._deadline = time.monotonic() + seconds

    def wait(self, wakeup: int) -> bool:
        """Wait until the alarm expires or ``wakeup`` is readable. Return whether the alarm has expired."""
        poll = select.poll()
        poll.register(wakeup, select.POLLIN)
        if self.connection is None:
            poll.poll(min(max(self._deadline - time.monotonic(), 0), ORPHAN_RECHECK) * 1000)
            return time.monotonic() >= self._deadline
        poll.register(self.connection.fileno(), select.POLLIN)
        if self.connection.fileno() not in dict(poll.poll()):
            return False
        try:
            if self.connection.recv(4096):
                return True
        except OSError:
            pass
        self.close()
        return False

    def close(self) -> None:
        """Cancel the alarm."""
        if self.connection is not None:
            self.connection.close()
            self.connection = None


class Timeout:
    """One run of the command. Raises ValueError for invalid arguments."""

    def __init__(self, arguments: list[str]) -> None:
        self._options, (duration, program, *rest) = parse_options(arguments)
        self._command = [program, *rest]
        self._limit = parse_duration(duration) or math.inf
        self._kill_after = parse_duration(self._options.get("k", "0")) or math.inf
        self._signal = parse_signal(self._options.get("s", "TERM"))
        self._has_timed_out = False
        self._child = 0
        self._parent = os.getppid()

    def run(self, environ: dict[bytes, bytes]) -> int:
        """Run the command, and return our exit code."""
        if "f" not in self._options and os.getpgrp() != os.getpid():
            # Signals go to the whole group, so that they also reach the children of the command.
            os.setpgid(0, 0)
        wakeup, write_end = os.pipe()
        os.set_blocking(wakeup, False)
        os.set_blocking(write_end, False)
        signal.set_wakeup_fd(write_end)
        for number in {*_FORWARDED, signal.SIGALRM, signal.SIGCHLD, self._signal} - {
            0,
            signal.SIGKILL,
            signal.SIGSTOP,
        }:
            signal.signal(number, lambda *_: None)
        self._alarm = Alarm(self._limit)
        try:
            self._child = self._spawn_command(environ)
        except OSError as error:
            sys.stderr.write(f"timeout: failed to run command '{self._command[0]}': {error.strerror}\n")
            return _NOT_FOUND if error.errno == errno.ENOENT else _CANNOT_RUN
        for number in (signal.SIGTTIN, signal.SIGTTOU):
            signal.signal(number, signal.SIG_IGN)
        return self._exit_code(self._wait_for_child(wakeup))

    def _spawn_command(self, environ: dict[bytes, bytes]) -> int:
        # Python ignores these signals, which the command would inherit.
        defaults = (signal.SIGPIPE, signal.SIGXFSZ)
        try:
            return os.posix_spawnp(self._command[0], self._command, environ, setsigdef=defaults)
        except ValueError:
            raise OSError(errno.ENOENT, os.strerror(errno.ENOENT)) from None
        except OSError as error:
            if error.errno != errno.ENOEXEC:
                raise
        # As execvp() does, let the shell run a script that has no "#!" line.
        return os.posix_spawn("/bin/sh", ["sh", "-c", 'exec "$0" "$@"', *self._command], environ, setsigdef=defaults)

    def _wait_for_child(self, wakeup: int) -> int:
        has_rung = False
        while True:
            pid, status = os.waitpid(self._child, os.WNOHANG)
            if pid:
                return status
            try:
                received = set(os.read(wakeup, 4096))
            except BlockingIOError:
                received = set()
            if self._alarm.connection is None and not self._has_timed_out and is_abandoned(self._parent):
                # The caller has exited, and its virtual limit would take as long in real time.
                has_rung = True
            if has_rung or signal.SIGALRM in received:
                self._has_timed_out = True
                self._send_signal(self._signal)
            for number in received - {signal.SIGALRM, signal.SIGCHLD}:
                self._send_signal(number)
            has_rung = not received and self._alarm.wait(wakeup)

    def _send_signal(self, number: int) -> None:
        if self._has_timed_out or self._kill_after < math.inf:
            # Start the next alarm first, so that the clock never stops watching.
            previous, self._alarm = self._alarm, Alarm(self._kill_after)
            previous.close()
            self._signal, self._kill_after = signal.SIGKILL, math.inf
        if "v" in self._options:
            name = next((each.name[3:] for each in signal.Signals if each == number), number)
            sys.stderr.write(f"timeout: sending signal {name} to command '{self._command[0]}'\n")
            sys.stderr.flush()
        os.kill(self._child, number)
        if "f" not in self._options:
            _signal_own_group(number)
            if number not in (signal.SIGKILL, signal.SIGCONT):
                _signal_own_group(signal.SIGCONT)

    def _exit_code(self, status: int) -> int:
        code = os.waitstatus_to_exitcode(status)
        if code < 0 and not self._has_timed_out:
            _die_by_signal(-code)
        if self._has_timed_out and "p" not in self._options and code != -signal.SIGKILL:
            return _TIMED_OUT
        return code if code >= 0 else 128 - code


def _signal_own_group(number: int) -> None:
    """Send a signal to our process group. We ignore it ourselves, where that is possible."""
    if number not in (0, signal.SIGKILL, signal.SIGSTOP):
        signal.signal(number, signal.SIG_IGN)
    os.kill(0, number)


def _die_by_signal(number: int) -> None:
    """Let our parent see the wait status of the command, without leaving a second core file."""
    import resource

    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    if number != signal.SIGKILL:
        signal.signal(number, signal.SIG_DFL)
    os.kill(os.getpid(), number)


def main(arguments: list[str]) -> int:
    """Run ``timeout`` with these arguments, and return its exit code."""
    environ = original_environ()
    try:
        timeout = Timeout(arguments)
    except ValueError:
        run_real_command("timeout", arguments)
    set_process_name("timeout")
    return timeout.run(environ)
