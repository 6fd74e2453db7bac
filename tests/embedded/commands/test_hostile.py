"""Whatever is on the command line, and whatever there is instead of an instance: a message and an exit code."""

from __future__ import annotations

import io
import os
import random
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from pytest_flux.embedded.commands import TABLE
from pytest_flux.embedded.commands.command import Command
from pytest_flux.embedded.commands.flux import main
from pytest_flux.embedded.commands.jobs.job import TABLE as JOB_TABLE
from tests.shell import PYTHON

# These start other programs, or need no instance.
_LEFT_OUT = (
    "broker",
    "start",
    "relay",
    "pmi",
    "env",
    "version",
    "help",
    "fsck",
    "python",
    "job-validator",
    "job-frobnicator",
)
# Command lines that need no instance, with their exit code and whether they print something. Stdin is empty.
_OFFLINE = {
    **dict.fromkeys(("R encode", "R encode f1", "R encode f1 x", "R encode a=1", "hostlist a=1"), (0, True)),
    **dict.fromkeys(("job id f1", "job namespace f1", "lptest"), (0, True)),
    **dict.fromkeys(("hostlist", "job namespace"), (0, False)),
    **dict.fromkeys(("cron tab", "cron tab f1", "cron tab f1 x", "cron tab a=1"), (0, False)),
    # As in flux-core, which fails silently if stdin has no ids.
    "job id": (1, False),
}
_ROOT = Path(__file__).parents[3]
_WORDS = (
    "",
    "0",
    "-1",
    "99999999999999999999999",
    "x",
    "ƒ",
    "f1",
    "\udcff",
    "a=b",
    "{name",
    "{name!z}",
    "[",
    "0-3",
    "all",
    "inf",
    "nan",
    "1e400",
    "5s",
    "foo(",
    "a" * 5000,
    "\n",
    "%s",
    "/no-such-path",
    "/dev/null",
    "-",
    "--",
    '{"a":1}',
    "null",
    "🙂",
    "a,b",
    "+1h",
)


def leaves() -> Iterator[tuple[list[str], Command]]:
    """All commands, with their full names."""

    def walk(names: list[str], command: Command) -> Iterator[tuple[list[str], Command]]:
        for subcommand in command.subcommands:
            yield from walk([*names, subcommand.name], subcommand)
        if not command.subcommands:
            yield names, command

    for entry in TABLE:
        if entry.name == "job":
            yield from ((["job", each.name], each.load()) for each in JOB_TABLE)
        elif entry.name not in _LEFT_OUT:
            yield from walk([entry.name], entry.load())


LEAVES = list(leaves())


@pytest.fixture(autouse=True)
def no_instance(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """The socket of an instance that is no more."""
    monkeypatch.setenv("FLUX_URI", f"local://{tmp_path}/local-0")
    monkeypatch.setenv("FLUX_LOCAL_CONNECTOR_RETRY_COUNT", "0")
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO()))
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("uri", ["local:///no-such-path/local-0", "foo://x", "ssh://", "local://" + "x" * 200])
def test_commands_that_need_an_instance_fail_with_a_message_if_it_is_unreachable(
    uri: str, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("FLUX_URI", uri)
    for names, _ in LEAVES:
        for arguments in ([], ["f1"], ["f1", "x"], ["a=1"]):
            status = main([*names, *arguments])
            out, err = capfd.readouterr()
            assert "Traceback" not in err
            line = " ".join([*names, *arguments])
            if line in _OFFLINE:
                assert (status, bool(out), err) == (*_OFFLINE[line], ""), line
            else:
                assert status in (1, 2), line
                assert err, line


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_random_command_lines_cause_no_traceback(seed: int, capfd: pytest.CaptureFixture[str]) -> None:
    choice = random.Random(seed)
    for names, command in LEAVES:
        for _ in range(8):
            words = list(names)
            for option in choice.choices(command.options, k=choice.randrange(3)) if command.options else ():
                name = f"-{option.key}" if option.key and choice.random() < 0.4 else f"--{option.name}"
                value = choice.choice(_WORDS)
                if option.name and option.argument:
                    words += [f"{name}={value}"] if name.startswith("--") else [name, value]
                elif option.name:
                    words.append(name)
            words += choice.choices(_WORDS, k=choice.randrange(3))
            status = main(words)
            _, err = capfd.readouterr()
            assert status in range(256), (words, status)
            assert "Traceback" not in err, words


@pytest.mark.parametrize("words", ["jobs --help", "help", "submit --dry-run true", "kvs put --help", "job id 1 2 3"])
@pytest.mark.parametrize("streams", ["| true", ">&-", ">&- 2>&-", "<&-", ">/dev/full"])
def test_closed_or_full_streams_cause_no_traceback(words: str, streams: str) -> None:
    command = f"{PYTHON} -m pytest_flux.embedded.commands.flux {words} {streams}"
    buffered = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}
    done = subprocess.run(
        ["bash", "-c", command], env=buffered, capture_output=True, text=True, timeout=60, cwd=_ROOT, check=False
    )
    assert "Traceback" not in done.stderr
    assert "Exception ignored" not in done.stderr
    if "2>&-" in streams:
        # Only the exit code is left: an uncaught exception gives 1, and an error during Python's exit gives 120.
        assert done.returncode == 0


@pytest.mark.parametrize("words", ["job id", "R decode", "hostlist -", "bulksubmit --dry-run true"])
def test_a_closed_stdin_is_no_empty_file(words: str) -> None:
    command = f"{PYTHON} -m pytest_flux.embedded.commands.flux {words} <&-"
    done = subprocess.run(["sh", "-c", command], capture_output=True, text=True, timeout=60, cwd=_ROOT, check=False)
    assert (done.returncode, done.stdout) == (1, "")
    assert "Traceback" not in done.stderr
    assert "Bad file descriptor" in done.stderr
