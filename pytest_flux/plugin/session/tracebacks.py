"""Present errors in pytest's reports and debugger. Our own frames are hidden if the error's text is sufficient."""

from __future__ import annotations

import sys
from dis import opmap
from traceback import walk_tb

import pytest

from pytest_flux.plugin.session import pytest_private
from pytest_flux.system.unpatched import os

_PACKAGE = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))


def is_plain(info: pytest.ExceptionInfo[BaseException]) -> bool:
    """Whether an error is made for users of the plugin, who do not need to see our frames.

    Modules assign this function to ``__tracebackhide__``. Any other error is a mistake of ours, and is shown with
    frames.
    """
    made_for_people = (pytest.UsageError, pytest.fail.Exception, pytest.skip.Exception, ConnectionError, TimeoutError)
    is_ours = type(info.value).__module__.partition(".")[0] == "pytest_flux"
    return is_ours or isinstance(info.value, made_for_people) or _is_about_a_call(info)


def _is_about_a_call(info: pytest.ExceptionInfo[BaseException]) -> bool:
    """Whether our code raised the error itself, to refuse a wrong call. Errors from Python are our mistakes."""
    kinds = (AttributeError, LookupError, OSError, TypeError, ValueError)
    if not isinstance(info.value, kinds) or info.tb is None:
        return False
    last = info.tb
    while last.tb_next is not None:
        last = last.tb_next
    is_ours = str(last.tb_frame.f_globals.get("__name__")).startswith("pytest_flux.")
    return is_ours and last.tb_frame.f_code.co_code[last.tb_lasti] == opmap["RAISE_VARARGS"]


def hide(info: pytest.ExceptionInfo[BaseException]) -> None:
    """Hide the frames of all our modules if the error is made for users.

    Most of our modules do not set ``__tracebackhide__`` themselves, because they do not depend on pytest.
    """
    for name, module in list(sys.modules.items()):
        if name.startswith("pytest_flux."):
            vars(module).setdefault("__tracebackhide__", is_plain)
    if is_plain(info):
        for frame, _ in walk_tb(info.tb):
            if str(frame.f_globals.get("__name__")).startswith("pytest_flux."):
                # Set a local variable, because pytest's debugger looks for this name only among locals.
                frame.f_locals["__tracebackhide__"] = True


def simplify(report: pytest.TestReport, info: pytest.ExceptionInfo[BaseException]) -> None:
    """Shorten the report of an error whose text is written for users.

    If the environment variable CI is set, pytest's list of failures shows complete texts. Our texts contain logs, so
    only their first line, which says what failed, is used there, and as the message in JUnit files. If all frames are
    hidden, pytest adds a line that advises users to show them. We remove that line.

    Our frames hold copies of environments in many forms, and so do the locals of ``subprocess``. Their values are
    removed from the report of any error, because they may be secrets.
    """
    pytest_private.remove_variables(report, locals_in=_copies_environments, arguments_in=_is_our_file)
    if type(info.value).__module__.partition(".")[0] == "pytest_flux":
        pytest_private.shorten_summary(report)
    if is_plain(info):
        pytest_private.remove_traceback_note(report)


def _is_our_file(path: str) -> bool:
    """Whether a path of a traceback lies in this package. pytest may have made it relative to any directory."""
    _, separator, rest = f"/{path}".rpartition("/pytest_flux/")
    return bool(separator) and os.path.isfile(f"{_PACKAGE}/{rest}")


def _copies_environments(path: str) -> bool:
    return _is_our_file(path) or path.endswith("subprocess.py")


def lacks_bindings(error: BaseException) -> bool:
    """Whether this is an error with which `import flux` fails if no Flux is installed."""
    # Libraries raise these messages of Python and the dynamic loader again, without the attribute `name`.
    messages = ("No module named 'flux'", "libflux-core.so")
    return isinstance(error, (ImportError, OSError)) and any(message in str(error) for message in messages)
