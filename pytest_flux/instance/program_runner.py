"""The work of ``FluxInstance.run()``: the defaults of its keywords, the sandbox, timeouts and errors."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from pytest_flux import findings
from pytest_flux.client.timeouts import optional_seconds
from pytest_flux.environment import clock_socket
from pytest_flux.instance.errors import ProgramFailed, ProgramTimeout, of_failed_program
from pytest_flux.protocol.hidden_values import Environment
from pytest_flux.system import pipes
from pytest_flux.system.acting_for import acting_for
from pytest_flux.system.sockets import LONGEST_POLL
from pytest_flux.system.unpatched import subprocess

if TYPE_CHECKING:
    from pytest_flux.instance.lifecycle import Lifecycle


class ProgramRunner:
    """Runs programs beside an instance. ``may_stall`` tells whether a call can block on its virtual clock."""

    def __init__(self, lifecycle: Lifecycle, may_stall: Callable[[], object]) -> None:
        self._lifecycle = lifecycle
        self._may_stall = may_stall

    def run(self, argv: Any, options: dict[str, Any]) -> subprocess.CompletedProcess[Any]:  # noqa: ANN401
        """Run a program of the test, in the sandbox if there is one. ``options`` has its complete ``env``."""
        check = options.pop("check", False)
        options = _with_defaults(argv, options)
        if clock_socket.VARIABLE in options["env"]:
            options["env"] = Environment({**options["env"], clock_socket.UNDER_RUN: "1"})
        sandbox = self._lifecycle.run.sandbox
        if acting_for.default_cwd is not None and options.get("cwd") is None:
            options["cwd"] = acting_for.default_cwd(argv, sandbox is not None)
        try:
            if sandbox is None:
                done = self.execute(argv, options)
            else:
                from pytest_flux.sandbox.access import run_inside

                done = run_inside(sandbox, self.execute, argv, options)
        except ProgramTimeout:
            raise
        except subprocess.TimeoutExpired as error:
            from pytest_flux.clock.following.current import current

            late = ProgramTimeout(error.cmd, error.timeout, error.stdout, error.stderr)
            late._is_virtual = current() is not None
            raise late from None
        except OSError as error:
            if error.filename is None:
                raise
            # The program or its directory is missing or unusable. The frames of subprocess would only hide that.
            raise error.with_traceback(None) from None
        if check and done.returncode:
            raise ProgramFailed(done.returncode, done.args, done.stdout, done.stderr)
        if done.returncode:
            acting_for.has_failed_program = True
            findings.report(of_failed_program(done.args, done.returncode, done.stderr))
        return done

    def execute(self, argv: Sequence[str] | str, options: dict[str, Any]) -> subprocess.CompletedProcess[str]:
        """Call ``subprocess.run``, but give up on a stopped clock, and end the descendants after a timeout."""
        from pytest_flux.clock.following.current import current
        from pytest_flux.instance.program_tree import ending_descendants, run_unless_stalled

        if options["timeout"] is not None and current() is None:
            options["timeout"] = min(options["timeout"], LONGEST_POLL)
        with contextlib.ExitStack() as stack:
            if options["timeout"] is not None:
                options["env"] = stack.enter_context(ending_descendants(options["env"]))
            # A traceback shows the arguments of subprocess.
            options["env"] = Environment(options["env"])
            if not self._may_stall():
                return pipes.run(argv, **options)
            return run_unless_stalled(argv, options, self._lifecycle.uri, self._lifecycle.settings.timeout)


def _with_defaults(argv: object, given: dict[str, Any]) -> dict[str, Any]:
    defaults: dict[str, Any] = {"text": True}
    if not {"capture_output", "stdout", "stderr"} & given.keys():
        defaults["capture_output"] = True
    if isinstance(argv, str):
        defaults["shell"] = True
    if given.get("input") is None:
        defaults["stdin"] = subprocess.DEVNULL
    options = {**defaults, **given, "timeout": optional_seconds(given.get("timeout"))}
    if options["text"] and options.get("encoding") is None and options.get("errors") is None:
        options["errors"] = "replace"
    return options
