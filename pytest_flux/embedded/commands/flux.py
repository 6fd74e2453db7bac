"""The `flux` command of embedded instances. It also works with instances of flux-core."""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Sequence

from pytest_flux.embedded.commands import LACKING, command, find_entry
from pytest_flux.embedded.commands.command import Command, print_error, run_command
from pytest_flux.embedded.commands.help import FluxParser, similar_commands
from pytest_flux.embedded.commands.stdio import ClosedInput, await_readers
from pytest_flux.environment import login_node, site_environ
from pytest_flux.environment.child_environment import prefer_called_flux
from pytest_flux.protocol import changes
from pytest_flux.protocol.fluid import wants_ascii, write_ascii
from pytest_flux.protocol.options import OptionExit
from pytest_flux.system.package import LIBEXEC
from pytest_flux.system.program_exit import end_by_signal, end_program

TYPE_CHECKING = False
if TYPE_CHECKING:
    from pytest_flux.protocol.options import Options

# Variables that decide which programs are found, and which instance and namespace a command acts on.
_VARIABLES = ("PATH", "FLUX_URI", "FLUX_KVS_NAMESPACE", "FLUX_EXEC_PATH")
# The name of a command that is missing here, followed by the other `flux` programs that were asked to run it.
_ASKED = "PYTEST_FLUX_ASKED"
_MOST_NESTED_CALLS = 8
_PY_RUNNER = f"{LIBEXEC}/py-runner"


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command, and return its exit code.

    Without ``argv``, behave as a program: read sys.argv, and end by SIGINT after ^C.
    """
    if argv is not None:
        return _dispatch(argv)
    write_ascii(wants_ascii(os.environ))
    _behave_as_program()
    try:
        status = _dispatch(sys.argv[1:])
        if status and command.last_error:
            _record_failure(status, command.last_error, command.last_cause)
        _flush()
    except KeyboardInterrupt:
        end_by_signal("SIGINT", _flush)
    except BrokenPipeError:
        # The reader of stdout has closed it: end by SIGPIPE, as other programs do. While a command runs, Python
        # ignores SIGPIPE, because a lost connection to the broker would also cause this signal.
        end_by_signal("SIGPIPE", _flush)
    except OSError as error:
        # The output cannot be written, for example because the disk is full. Exit without Python's cleanup, which
        # would try to write the output again, and print another error.
        _print_error(f"write error: {error.strerror}")
        sys.stderr.flush()
        os._exit(1)
    return end_program(status)


def _record_failure(status: int, text: str, cause: BaseException | None) -> None:
    """Record the error for the report and the filters of a test, because the caller may hide it."""
    # The command must fail in its own way, even if it has run out of descriptors or memory.
    try:
        import shlex

        from pytest_flux.findings.failed_calls import COMMAND, FailedCall, is_disconnection, record

        # argparse prints the usage before the error.
        lines = [line for line in text.splitlines() if line and not line.startswith(("usage: ", " "))]
        call = FailedCall(COMMAND, shlex.join(["flux", *sys.argv[1:]]), status, lines[0] if lines else text.strip())
        record(call._replace(is_disconnected=is_disconnection(cause)), login_node.instance_uri(os.environ))
    except Exception:  # noqa: BLE001
        pass


def _dispatch(argv: Sequence[str]) -> int:
    try:
        options = FluxParser().parse(argv)
    except OptionExit as end:
        print_error(end.text)
        return end.status
    if options.has("version"):
        return _run("version", [], verbose=False)
    if not options.arguments:
        print_error(FluxParser().help())
        return 1
    status = _enter_instance(options)
    if status:
        return status
    if options.has("verbose"):
        from pytest_flux.embedded.commands.programs.env import assignment

        sys.stdout.writelines(f"{assignment(name)}\n" for name in _VARIABLES if name in os.environ)
        sys.stdout.flush()
    return _run(options.arguments[0], options.arguments[1:], verbose=options.has("verbose"))


def _behave_as_program() -> None:
    """Write UTF-8 in any locale, and put the directory of this `flux` into PATH for programs that it starts."""
    # If stdin, stdout or stderr is closed, open /dev/null in its place. Otherwise, the connection to the broker would
    # get the descriptor number of that stream. Open /dev/null for writing, so that reading from stdin still fails.
    while (spare := os.open(os.devnull, os.O_WRONLY)) <= 2:
        pass
    os.close(spare)
    if sys.stdin is None:
        sys.stdin = io.TextIOWrapper(io.BufferedReader(ClosedInput()))
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors="surrogateescape")
        elif stream is None:
            setattr(sys, name, io.TextIOWrapper(io.FileIO(os.devnull, "w")))
    await_readers()
    login_node.add_connector_path(os.environ, os.path.dirname(_PY_RUNNER))
    if os.path.basename(sys.argv[0]) == "flux":
        prefer_called_flux(os.environ, os.path.dirname(sys.argv[0]))


def _flush() -> None:
    """Write the buffered output in the order of flux-core's commands."""
    sys.stderr.flush()
    sys.stdout.flush()


def _enter_instance(options: Options) -> int:
    """Set FLUX_URI for --parent and --root. Return an exit code, which is 0 on success."""
    levels = options.count("parent")
    if not levels and not options.has("root"):
        return 0
    from pytest_flux.embedded.commands.programs.env import enter_parent, enter_root

    step = enter_root if options.has("root") else enter_parent
    for _ in range(1 if options.has("root") else levels):
        status = run_command(Command("flux", step), [])
        if status:
            return status
    return 0


def _run(name: str, arguments: Sequence[str], *, verbose: bool) -> int:
    entry = find_entry(name)
    if name == "account" and any(_has_command(directory, name) for directory in _search_path()):
        # This command is not part of flux-core, so flux-accounting's own, or a test's substitute, comes first.
        entry = None
    if name == "debug" and not site_environ.has(changes.DEBUG_COMMAND):
        entry = None
    if entry is not None:
        if entry.module == "programs.ingest" and "--help" not in arguments:
            from pytest_flux.embedded.cli_plugins import has_bindings

            # An installed Flux brings its own bindings.
            if not has_bindings():
                _try_next_flux(name, arguments, verbose)
        if "FLUX_CLI_PLUGINPATH" in os.environ or "FLUX_CLI_PLUGINPATH_OVERRIDE" in os.environ:
            _try_site_plugins(name, arguments)
        return run_command(entry.load(), arguments)
    if "/" in name:
        return _print_error(f"{name}: {_execute(name, [name, *arguments], verbose)}")
    if name in LACKING:
        _try_next_flux(name, arguments, verbose)
        return _print_error(
            f"`{name}' is a command of flux-core, which embedded instances do not have yet.",
            "Start the instance with a real broker (flux-start --broker=system) where flux-core is installed.",
        )
    for directory in _search_path():
        path = os.path.join(directory, f"flux-{name}")
        if os.access(f"{path}.py", os.R_OK | os.X_OK):
            return _print_error(_execute_python(f"{path}.py", arguments, verbose))
        if os.access(path, os.X_OK):
            _execute(path, [name, *arguments], verbose)
    _try_next_flux(name, arguments, verbose)
    return _print_error(f"`{name}' is not a flux command.  See 'flux --help'", *similar_commands(name))


def _has_command(directory: str, name: str) -> bool:
    return any(os.access(os.path.join(directory, f"flux-{name}{suffix}"), os.X_OK) for suffix in ("", ".py"))


def _try_site_plugins(name: str, arguments: Sequence[str]) -> None:
    """If the site has plugins for this command, replace this process by a command that can load them."""
    from pytest_flux.embedded import cli_plugins
    from pytest_flux.embedded.commands.programs.env import become_python

    plugins = cli_plugins.find_cli_plugins(os.environ) if name in cli_plugins.COMMANDS else []
    if (plugins or (name in cli_plugins.COMMANDS and "--list-plugins" in arguments)) and cli_plugins.has_bindings():
        _print_error(
            become_python([os.path.join(os.path.dirname(_PY_RUNNER), "submit-with-plugins"), name, *arguments])
        )
    elif plugins:
        from pytest_flux.environment.bindings_remedy import install_command

        _print_error(f"{plugins[0]} is not loaded: submission plugins need {install_command()}")


def _execute(path: str, words: list[str], verbose: bool) -> str:
    """Replace this process by a program. Return the reason if that fails."""
    from pytest_flux.embedded.commands.programs.env import become

    if verbose:
        sys.stderr.write(f"flux: trying to exec {path}\n")
    return become(path, words)


def _execute_python(path: str, arguments: Sequence[str], verbose: bool) -> str:
    """Run a script with the instance's Python, and ignore its ``#!`` line. Return the error if that fails."""
    from pytest_flux.embedded.commands.programs.env import become_python

    if verbose:
        sys.stderr.write(f"flux: trying to exec {sys.executable} {path}\n")
    return become_python([_PY_RUNNER, path, *arguments])


def _try_next_flux(name: str, arguments: Sequence[str], verbose: bool) -> None:
    """Run the next `flux` on PATH that is not from pytest-flux: it may have commands that are missing here."""
    # That program may be a user's wrapper of this one. Limit the depth, or the two would call each other forever.
    # One call is not enough: a command may run itself again, for example in a job.
    asked = os.environ.get(_ASKED, "").split(os.pathsep)
    if asked[0] != name:
        asked = [name]
    for place in os.environ.get("PATH", os.defpath).split(os.pathsep):
        path = os.path.join(place, "flux")
        try:
            with open(path, "rb") as file:
                # The `flux` commands of pytest-flux are short scripts that contain the package's name.
                is_ours = b"pytest_flux" in file.read(4096)
        except OSError:
            continue
        if not is_ours and asked.count(path) < _MOST_NESTED_CALLS and os.access(path, os.X_OK):
            asked.append(path)
            os.environ[_ASKED] = os.pathsep.join(asked)
            if uri := login_node.instance_uri(os.environ):
                # An installed Flux finds a guest's instance only through FLUX_URI.
                os.environ["FLUX_URI"] = uri
                login_node.unblock(os.environ)
            _execute(path, ["flux", name, *arguments], verbose)


def _search_path() -> list[str]:
    """Return the directories to search for the program flux-NAME, which runs as the command `flux NAME`."""
    variables = ("FLUX_EXEC_PATH_PREPEND", "FLUX_EXEC_PATH", "PATH")
    return [place for name in variables for place in os.environ.get(name, "").split(":") if place]


def _print_error(*lines: str) -> int:
    print_error("".join(f"flux: {line}\n" for line in lines))
    return 1


if __name__ == "__main__":
    sys.exit(main())
