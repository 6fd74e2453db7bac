"""Our ``sleep`` and ``timeout`` accept exactly the arguments that those of GNU coreutils accept.

If ours accepted more, a broken script would pass. If it accepted less, it would call the system's, in real time.
"""

from __future__ import annotations

import math
import os
import random
import shutil
import subprocess

import pytest

from pytest_flux.clock.commands.common import parse_sleep
from pytest_flux.clock.commands.timeout import Timeout, parse_signal

SEED, EXAMPLES = int(os.environ.get("GNU_SEED", "1")), int(os.environ.get("GNU_EXAMPLES", "300"))

NUMBERS = [
    "600",
    "0",
    "1.5",
    ".5",
    "7.",
    "1e3",
    "1E+2",
    "1e999",
    "0x1d",
    "0X.8p9",
    "0x1p9999",
    "inf",
    "INFINITY",
    "nan",
]
NOISE = [*" \t\r\n\v\x1c\xa0+-_.,0expsmhdS٣²", "--"]
SIGNALS = [
    "9",
    "0",
    "15",
    "64",
    "65",
    "137",
    "255",
    "265",
    "393",
    "4294967305",
    "TERM",
    "int",
    "SIGHUP",
    "sig9",
    "EXIT",
]
SIGNALS += ["IOT", "CLD", "STKFLT", "RTMIN", "RTMIN+3", "RTMIN3", "RTMAX-2", "RTMAX+1", "RTMIN+40", "_IGN", "SIG", ""]
FLAGS = ["-v", "-f", "-p", "-vv", "-v-", "-v-verbose", "-x", "--", "--verb", "--ve", "--fore", "--preserve-status=1"]


def damage(generator, word):
    while generator.random() < 0.3:
        place = generator.choice([0, len(word), generator.randint(0, len(word))])
        word = word[:place] + generator.choice(NOISE) + word[place:]
    return word


def duration(generator):
    return damage(generator, generator.choice(NUMBERS) + generator.choice(["", "", *"smhd"]))


def option(generator):
    if generator.random() < 0.3:
        return [generator.choice(FLAGS)]
    if generator.random() < 0.3:
        name, value = generator.choice(["-k", "-vk", "--kill-after", "--k"]), duration(generator)
    else:
        name, value = (
            generator.choice(["-s", "-vs", "--signal", "--sig"]),
            damage(generator, generator.choice(SIGNALS)),
        )
    return generator.choice([[name, value], [name + "=" * name.startswith("--") + value]])


def accepts(parse, arguments):
    try:
        parse(arguments)
    except ValueError:
        return False
    return True


@pytest.fixture
def gnu(monkeypatch):
    """Run one of the system's commands, and return its error messages."""
    monkeypatch.setenv("LC_ALL", "C")
    monkeypatch.delenv("POSIXLY_CORRECT", raising=False)
    for name in ("sleep", "timeout"):
        if (
            not shutil.which(name)
            or b"GNU coreutils" not in subprocess.run([name, "--version"], capture_output=True).stdout
        ):
            pytest.skip("needs GNU coreutils")
    return lambda *command: subprocess.run(command, capture_output=True, timeout=60).stderr


@pytest.mark.slow
@pytest.mark.parametrize("is_posix", [False, True])
def test_sleep_accepts_the_same_arguments(gnu, monkeypatch, is_posix):
    if is_posix:
        monkeypatch.setenv("POSIXLY_CORRECT", "1")
    generator, verdicts = random.Random(SEED), set()
    for _ in range(EXAMPLES // (1 + 2 * is_posix)):
        arguments = [duration(generator) for _ in range(generator.randint(1, 2))]
        while generator.random() < 0.3:
            arguments.insert(generator.randint(0, len(arguments)), generator.choice(["--", "--", "-0"]))
        # The command lists all invalid operands, so with one of ours it gives its verdict without sleeping.
        errors = gnu("sleep", *arguments, "last")
        is_valid = errors.count(b"invalid") == 1 and b"interval 'last'" in errors
        assert accepts(parse_sleep, arguments) == is_valid, arguments
        verdicts.add(is_valid)
    assert verdicts == {False, True}


@pytest.mark.slow
def test_timeout_accepts_the_same_arguments(gnu):
    generator, verdicts = random.Random(SEED), set()
    for _ in range(EXAMPLES):
        options = [word for _ in range(generator.randint(0, 2)) for word in option(generator)]
        arguments = [*options, duration(generator), "/missing/command"]
        try:
            is_ours = Timeout(arguments)._command[-1] == "/missing/command"
        except ValueError:
            is_ours = False
        is_valid = b"failed to run command" in gnu("timeout", *arguments)
        assert is_ours == is_valid, arguments
        verdicts.add(is_valid)
    assert verdicts == {False, True}


@pytest.mark.parametrize(
    ("arguments", "seconds"),
    [
        (["--", "10m"], 600),
        (["1m", "--", "-0", "2"], 62),
        ([" +1.5h"], 5400),
        (["0x1d"], 29),
        (["0x1p1d"], 172800),
        (["1e999"], math.inf),
        (["infd"], math.inf),
    ],
)
def test_the_length_of_a_sleep(monkeypatch, arguments, seconds):
    monkeypatch.delenv("POSIXLY_CORRECT", raising=False)
    assert parse_sleep(arguments) == seconds


@pytest.mark.parametrize("arguments", [[], ["--"], ["600\r"], ["2 m"], ["-0"], ["--", "--", "1"], ["٣"]])
def test_the_system_explains_other_arguments(arguments):
    assert not accepts(parse_sleep, arguments)


@pytest.mark.parametrize(("word", "number"), [("kill", 9), ("SIG9", 9), ("137", 9), ("265", 9), ("EXIT", 0)])
def test_the_number_of_a_signal(word, number):
    assert parse_signal(word) == number


@pytest.mark.slow
@pytest.mark.flux(broker="embedded", clock="manual")
def test_in_a_job(flux_instance, gnu):
    job = flux_instance.submit(["sh", "-c", 'sleep "$1" 2>/dev/null || sleep -- 1h', "-", "600\r"])
    flux_instance.wait_all()
    assert job.runtime.total_seconds() == pytest.approx(3600, abs=30)
