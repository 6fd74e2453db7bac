"""`flux-start` in shell scripts: Ctrl-C, the command of ``--attach``, and hints."""

import contextlib
import os
import shutil
import signal
import subprocess
import sys

import pytest

import pytest_flux
from pytest_flux.launcher import attach
from pytest_flux.launcher.flux_start import main
from tests.launcher.sessions import DEADLINE
from tests.launcher.terminals import FLUX_START, Terminal

pytestmark = pytest.mark.forks

FROM_PYTHON = [sys.executable, "-c", f"import sys, {main.__module__} as m; sys.exit(m.main(sys.argv[1:]))"]


@pytest.fixture(scope="module")
def instance():
    with pytest_flux.start(broker="embedded") as flux:
        yield flux


@pytest.fixture
def on_terminal(tmp_path):
    with contextlib.ExitStack() as stack:
        # A background job of a script ignores SIGINT, and so would our programs.
        stack.callback(signal.signal, signal.SIGINT, signal.signal(signal.SIGINT, signal.default_int_handler))
        yield lambda *command: stack.enter_context(contextlib.closing(Terminal(tmp_path, list(command))))


@pytest.mark.slow
@pytest.mark.needs("signals of terminals")
@pytest.mark.parametrize(
    ("launcher", "sender", "code"),
    [
        pytest.param(FLUX_START, "kill", 130, id="kill"),
        pytest.param(FROM_PYTHON, "terminal", 130, id="function"),
    ],
)
def test_only_ctrl_c_ends_the_command_by_sigint(on_terminal, engine, launcher, sender, code):
    script = 'echo "<$FLUX_URI>"; exec sleep 1000'
    terminal = on_terminal(*launcher, f"--broker={engine}", "-s1", "sh", "-c", script)
    rundir = terminal.expect("<local://(.*)/local-0>")[1]
    if sender == "terminal":
        terminal.type("\x03")
    else:
        os.kill(terminal.pid, signal.SIGINT)
    assert terminal.wait() == code
    assert not os.path.exists(rundir)


@pytest.mark.slow
@pytest.mark.needs("signals of terminals")
def test_ctrl_c_ends_the_embedded_flux_start_by_sigint(on_terminal, instance):
    flux = shutil.which("flux", path=instance.env["PATH"])
    terminal = on_terminal(flux, "start", "--broker=embedded", "-s1", "echo ready; exec sleep 1000")
    terminal.expect("ready")
    terminal.type("\x03")
    assert terminal.wait() == -signal.SIGINT


@pytest.mark.needs("signals of terminals")
def test_ctrl_c_while_connecting(on_terminal, tmp_path, monkeypatch):
    ssh = tmp_path / "ssh"
    # Announce the first request, and never answer it.
    ssh.write_text("#!/bin/sh\nprintf '\\0'; head -c1 >/dev/null; echo ready >/dev/tty; cat >/dev/null\n")
    ssh.chmod(0o755)
    monkeypatch.setenv("FLUX_SSH", "./ssh")
    terminal = on_terminal(*FLUX_START, "--attach=ssh://localhost/local", "true")
    terminal.expect("ready")
    terminal.type("\x03")
    assert terminal.wait() == -signal.SIGINT


@pytest.mark.parametrize(
    ("command", "shell", "result"),
    [
        (["flux getattr size; exit 3"], "/bin/sh", (3, "1\n")),
        (["echo $0"], "", (0, "/bin/sh\n")),
        (["./a program"], "/bin/false", (0, "ran\n")),
        (["a program"], "/bin/false", (0, "ran\n")),
        (["echo", "a; $b"], "/bin/false", (0, "a; $b\n")),
        (["sh"], "/bin/false", (0, "input\n")),
        ([], "/bin/sh", (0, "input\n")),
        (["no-such-program"], "/bin/sh", (127, "")),
        (["no-such-program", "x"], "/bin/sh", (1, "")),
    ],
)
def test_attach_uses_the_shell_only_for_a_command_line(instance, tmp_path, command, shell, result):
    program = tmp_path / "a program"
    program.write_text("echo ran\n")
    program.chmod(0o755)
    done = subprocess.run(
        [*FLUX_START, "--attach", instance.uri, *command],
        env={**os.environ, "SHELL": shell, "PATH": f"{os.environ['PATH']}:{tmp_path}"},
        cwd=tmp_path,
        input="echo input",
        capture_output=True,
        text=True,
        timeout=DEADLINE,
    )
    assert (done.returncode, done.stdout) == result, done.stderr


def test_attach_last_says_where_it_has_looked(monkeypatch):
    # Other tests have instances in /tmp.
    monkeypatch.setattr(attach, "_sockets", lambda _: [])
    with pytest.raises(ValueError, match=r"no instance of yours in .*/tmp.*--rundir=DIR.*local://DIR/local-0"):
        attach.find_instance("last")


@pytest.mark.parametrize(
    ("words", "hint"),
    [
        (["--recovery", "dump.tar"], "--recovery=dump.tar\n"),
        (["-r", "my state", "flux", "jobs"], "--recovery='my state'\n"),
        (["--recovery", "flux", "jobs"], ""),
        (["--recovery", "flux jobs"], ""),
        (["--recovery", "sh"], ""),
        (["--recovery=dump.tar", "my state"], ""),
    ],
)
def test_recovery_hints_at_the_missing_equals_sign(tmp_path, monkeypatch, capfd, words, hint):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "my state").mkdir()
    # The invalid size stops the command before it looks for this machine's system instance.
    assert main(["-s0", *words]) == 1
    assert capfd.readouterr().err.partition("to recover from it, write ")[2].partition("flux-start:")[0] == hint
