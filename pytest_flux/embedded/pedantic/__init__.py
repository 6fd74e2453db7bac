"""Report the behaviour that embedded brokers cannot copy from flux-core, or reject it (pedantic mode).

Where we are certain of flux-core's behaviour, it is the only one, and this package is not involved. Where a correct
test and a wrong one look alike, brokers and commands call :func:`mention`, :func:`check` or :func:`tolerate`. By
default, all of them give a notice, and the operation continues. The races are in ``embedded/broker/races/``.

* ``leniencies``: the catalogue of messages. ``ignored``: the settings and jobspecs that are checked.
* ``reporter``: how a report reaches a broker, which makes a finding of it.

As with the ``warnings`` module, the state is per process, because the call sites are spread over all subsystems and
each process is one broker or one command. Every broker imports this file, so it imports the others on demand.
"""

from __future__ import annotations

from collections.abc import Callable

from pytest_flux.environment import login_node
from pytest_flux.protocol.errors import FluxError
from pytest_flux.system.unpatched import os

VARIABLE = "PYTEST_FLUX_PEDANTIC"
"""The variable that makes a broker pedantic. Tasks get it too, so that nested instances inherit the mode."""

PREFIX = "flux-start: not portable: "
"""The start of each report on stderr."""

report: Callable[..., None] | None = None
"""Reports a message, optionally with a finding's code, if this process is a broker. Others ask their broker."""

relied_on: set[str] = set()
"""The names of the leniencies that this process has allowed. ``--flux-verify`` gets them with each submission."""


def is_enabled() -> bool:
    """Return whether this process is pedantic."""
    return os.environ.get(VARIABLE, "0") not in ("", "0")


def check(name: str, **values: object) -> None:
    """Report the leniency ``name``, whose message contains ``values``. In pedantic mode, raise FluxError instead."""
    from pytest_flux.embedded.pedantic.leniencies import LENIENCIES, code_of

    errnum, template = LENIENCIES[name]
    text = template.format(**values)
    if not allows(text, code_of(name)):
        raise FluxError(errnum, f"{text} (pedantic mode)")
    relied_on.add(name)


def mention(name: str, **values: object) -> None:
    """Report a leniency that a correct test may rely on. Even pedantic mode continues."""
    from pytest_flux.embedded.pedantic.leniencies import LENIENCIES, code_of
    from pytest_flux.embedded.pedantic.reporter import ask

    text = LENIENCIES[name][1].format(**values)
    relied_on.add(name)
    if report is not None:
        report(text, code_of(name))
    else:
        ask(login_node.instance_uri(os.environ), text, is_forwarded=True, code=code_of(name))


def tolerate(name: str, **values: object) -> bool:
    """Like :func:`check`, but return False in pedantic mode, so that the caller can do what flux-core does."""
    try:
        check(name, **values)
    except FluxError:
        return False
    return True


def allows(text: str, code: str = "not-portable") -> bool:
    """Report ``text`` and return True, or return False in pedantic mode."""
    if is_enabled():
        return False
    if report is not None:
        report(text, code)
        return True
    from pytest_flux.embedded.pedantic.reporter import ask

    return ask(login_node.instance_uri(os.environ), text, code=code) is not False
