"""Shared code of our ``sleep``, ``timeout`` and ``date``. This imports little, so that they start fast."""

from __future__ import annotations

import sys

from pytest_flux.environment.clock_socket import SLEEP_DIRECTORY
from pytest_flux.system.unpatched import open, os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Container, Sequence
    from typing import NoReturn

_UNITS = {"s": 1, "m": 60, "h": 3600, "d": 86400}


def parse_duration(word: str) -> float:
    """Convert an operand such as 90, 1.5h or inf to seconds, as GNU coreutils do. Raises ValueError."""
    if "," in word:
        word = word.replace(_decimal_point(), ".")
    try:
        # The last letter of 0x1d is a digit.
        seconds = _parse_number(word)
    except ValueError:
        if word[-1:] not in _UNITS:
            raise
        seconds = _parse_number(word[:-1]) * _UNITS[word[-1]]
    if not seconds >= 0:
        raise ValueError(word)
    return seconds


def _parse_number(word: str) -> float:
    """Like strtod(3). ``float()`` also accepts trailing blanks, underscores, and the digits of other scripts."""
    number = word.lstrip(" \t\n\v\f\r")
    if not number.isascii() or not all(each.isalnum() or each in "+-." for each in number):
        raise ValueError(word)
    if not number.lstrip("+-").lower().startswith("0x"):
        return float(number)
    try:
        return float.fromhex(number)
    except OverflowError:
        # Python has not looked at the rest of the word.
        if not number.lower().rpartition("p")[2].lstrip("+-").isdigit():
            raise ValueError(word) from None
        return float("-inf" if number.startswith("-") else "inf")


def parse_sleep(arguments: Sequence[str]) -> float:
    """The seconds for which ``sleep`` waits. Raises ValueError for options and invalid operands."""
    operands = list(arguments)
    # getopt(3) looks for options up to "--", or only up to the first operand if this variable is set.
    searched = operands[:1] if "POSIXLY_CORRECT" in os.environ else operands
    end = searched.index("--") if "--" in searched else len(searched)
    has_option = any(word.startswith("-") for word in searched[:end])
    if end < len(searched):
        del operands[end]
    if has_option or not operands:
        raise ValueError(arguments)
    return sum(map(parse_duration, operands))


def _decimal_point() -> str:
    """The decimal point of the user's locale, which coreutils accept besides the period."""
    import locale

    try:
        locale.setlocale(locale.LC_NUMERIC, "")
    except locale.Error:
        return "."
    return str(locale.localeconv()["decimal_point"])


def other_options(pairs: Sequence[tuple[str, str]], omitted: Container[str]) -> list[str]:
    """Convert the options that getopt has parsed back to arguments, except those in ``omitted``."""
    return [f"{name}={value}" if value else name for name, value in pairs if name not in omitted]


def original_environ() -> dict[bytes, bytes]:
    """The environment of the script. Its shell drops exported bash functions, and Python may set LC_CTYPE."""
    import binascii

    saved = binascii.a2b_base64(os.environ.pop("PYTEST_FLUX_ENVIRON", ""))
    if not saved:
        try:
            with open("/proc/self/environ", "rb") as file:
                saved = file.read()
        except OSError:
            pass
    pairs = (entry.partition(b"=") for entry in saved.split(b"\0"))
    return {name: value for name, _, value in pairs if name} or dict(os.environb)


def restore_environ() -> None:
    """Let the system's command inherit the script's environment. With another LC_CTYPE, it may use another locale."""
    environ = original_environ()
    for name in os.environb.keys() - environ.keys():
        del os.environb[name]
    # Setting every variable would take quadratic time.
    os.environb.update(environ.items() - os.environb.items())


def find_real_command(name: str) -> str | None:
    """The path of the command that ours hides: the next on PATH, because an earlier one may have called ours."""
    directories = os.get_exec_path()
    ours = os.path.realpath(SLEEP_DIRECTORY)
    start = max((index + 1 for index, each in enumerate(directories) if os.path.realpath(each) == ours), default=0)
    for directory in directories[start:]:
        path = os.path.join(directory, name)
        # Through a link to our command, we would execute ourselves forever.
        if os.access(path, os.X_OK) and os.path.isfile(path) and os.path.dirname(os.path.realpath(path)) != ours:
            return path
    return None


def run_real_command(name: str, arguments: Sequence[str]) -> NoReturn:
    """Replace this process with the system's command."""
    path = find_real_command(name)
    if path is None:
        sys.stderr.write(f"{name}: invalid arguments: {' '.join(arguments)!r}\n")
        sys.exit(125 if name == "timeout" else 1)
    os.execv(path, [name, *arguments])


def set_process_name(name: str) -> None:
    """Show ``name`` instead of "python", because scripts look for it with pgrep."""
    try:
        with open("/proc/self/comm", "w") as file:
            file.write(name)
    except OSError:
        pass
