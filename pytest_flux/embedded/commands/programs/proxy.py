"""`flux uri`, `flux proxy` and `flux relay`: find another instance, and connect to it."""

from __future__ import annotations

import errno
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from threading import Thread
from typing import TYPE_CHECKING

from pytest_flux.client import Flux
from pytest_flux.client.connection import connect, relay
from pytest_flux.client.uri import host_of, local_uri, remote_uri, resolve, resolve_argument
from pytest_flux.embedded.commands.argument_values import positional
from pytest_flux.embedded.commands.arguments import ArgumentCommand
from pytest_flux.embedded.commands.command import Command, CommandError, Context, note_error
from pytest_flux.embedded.pedantic.reporter import is_pedantic
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.options import Option
from pytest_flux.system.directories import discard_tree, socket_parent
from pytest_flux.system.sockets import bind

if TYPE_CHECKING:
    from pytest_flux.protocol.options import Options

URI_OPTIONS = (
    Option("remote", usage="Print a remote URI"),
    Option("local", usage="Print a local URI"),
    Option("wait", usage="Wait until a job has a URI"),
)


def print_uri(options: Options, context: Context) -> int:
    """Print the URI of an instance."""
    (target,) = positional(options, context, "TARGET")
    # As in flux-core, an empty value applies to the URIs of jobs, but not to others.
    force_local = os.environ.get("FLUX_URI_RESOLVE_LOCAL")
    uri = resolve(target, wait=options.has("wait"), force_local=force_local is not None)
    if options.has("remote"):
        uri = remote_uri(uri)
    elif options.has("local") or force_local:
        uri = local_uri(uri)
    print(uri)
    return 0


PROXY_OPTIONS = (
    Option("force", "f", usage="Skip the version check (always skipped)"),
    Option("nohup", "n", usage="Send no SIGHUP to the command if the connection is lost"),
    Option("reconnect", usage="Like --nohup; the command's clients reconnect automatically"),
)


def proxy(options: Options, context: Context) -> int:
    """Run a command or a shell that is connected to another instance, and return its exit code."""
    target, *words = options.arguments
    try:
        uri = resolve_argument(target)
    except (OSError, ValueError) as error:
        raise CommandError(f"Unable to resolve {target} to a URI: {error}") from None
    try:
        flux = Flux(uri)
        # flux-core's proxy does not wait for the instance to start, so its command can find the services missing.
        if not is_pedantic(flux):
            # The request fails once the instance is shutting down, but the command can still use it.
            with suppress(FluxError):
                flux.rpc("state-machine.wait").get()
    except (OSError, ValueError) as error:
        raise CommandError(f"{uri}: {getattr(error, 'strerror', None) or error}") from None
    with flux:
        return _run(flux, words, context, stays=options.has("nohup") or options.has("reconnect"))


def _run(flux: Flux, words: list[str], context: Context, *, stays: bool) -> int:
    command = [os.environ.get("SHELL") or "/bin/sh"]
    if words:
        command += ["-c", " ".join(words)]
    directory = tempfile.mkdtemp(prefix="flux-proxy-", dir=socket_parent())
    with _cleaning(lambda: discard_tree(directory)):
        path = os.path.join(directory, "local")
        _listen(path, flux.uri)
        environment = {**os.environ, "FLUX_URI": f"local://{path}"}
        if (host := host_of(flux.uri)) is not None:
            environment["FLUX_PROXY_REMOTE"] = host
        sys.stdout.flush()
        with subprocess.Popen(command, env=environment) as process:
            if not stays:
                Thread(target=_hang_up, args=(flux.fileno(), process, context), daemon=True).start()
            interrupted = False
            while True:
                try:
                    code = process.wait()
                    break
                except KeyboardInterrupt:
                    # After ^C, the terminal sends SIGINT to this process and to the command. Wait for the command,
                    # because it may continue.
                    interrupted = True
        if interrupted and code < 0:
            raise KeyboardInterrupt
        return code if code >= 0 else 128 - code


@contextmanager
def _cleaning(clean: Callable[[], None]) -> Iterator[None]:
    """Call ``clean`` after the block, or before a signal ends this process, such as that of a closed terminal."""

    def end(signum: int, _: object) -> None:
        clean()
        signal.signal(signum, signal.SIG_DFL)
        os.kill(os.getpid(), signum)

    # Do not catch a signal that is ignored: nohup, for example, ignores SIGHUP.
    caught = [number for number in (signal.SIGHUP, signal.SIGTERM) if signal.getsignal(number) == signal.SIG_DFL]
    for number in caught:
        signal.signal(number, end)
    try:
        yield
    finally:
        clean()
        for number in caught:
            signal.signal(number, signal.SIG_DFL)


def _hang_up(connection: int, process: subprocess.Popen[bytes], context: Context) -> None:
    """Wait until the connection ends, then send SIGHUP to the command, as a closed terminal does."""
    poll = select.poll()
    # No request is pending, so the connection becomes readable only when it ends.
    poll.register(connection, select.POLLIN)
    poll.poll()
    # After a short command, the main thread may already have closed the connection.
    if process.returncode is not None:
        return
    context.inform("Lost connection to Flux")
    context.inform("Sending SIGHUP to child processes")
    note_error(f"{context.command.prefix}: Lost connection to Flux", OSError(errno.ECONNRESET, "lost connection"))
    process.send_signal(signal.SIGHUP)
    # If the command is stopped, it only handles SIGHUP after SIGCONT.
    process.send_signal(signal.SIGCONT)


def _listen(path: str, uri: str) -> None:
    """Accept programs on the socket ``path``, and connect each of them to the instance."""
    listener = socket.socket(socket.AF_UNIX)
    bind(listener, path, "TMPDIR")
    os.chmod(path, 0o600)
    listener.listen()

    def serve() -> None:
        while True:
            client, _ = listener.accept()
            Thread(target=_serve_client, args=(client, uri), daemon=True).start()

    Thread(target=serve, daemon=True).start()


def _serve_client(client: socket.socket, uri: str) -> None:
    try:
        broker = connect(uri)
    except OSError, ValueError:
        client.close()
        return
    relay([(client.fileno(), broker.fileno()), (broker.fileno(), client.fileno())])
    broker.close()
    client.close()


def relay_broker(options: Options, context: Context) -> int:
    """Connect stdin and stdout to the broker's socket."""
    path = options.arguments[0]
    try:
        broker = connect(path if "://" in path else f"local://{path}", is_relay=True)
    except (OSError, ValueError) as error:
        raise CommandError(f"{path}: {getattr(error, 'strerror', None) or error}") from None
    relay([(0, broker.fileno()), (broker.fileno(), 1)])
    return 0


COMMANDS = (
    ArgumentCommand(
        "flux-uri",
        print_uri,
        usage="[OPTIONS] TARGET",
        summary=(
            "Resolve TARGET to a Flux URI. Supported resolver schemes: jobid (the default) and pid; local and ssh, "
            "which are URIs already"
        ),
        options=URI_OPTIONS,
    ),
    Command(
        "flux proxy",
        proxy,
        nargs=(1, None),
        usage="[OPTIONS] JOBID|URI [COMMAND...]",
        summary="Run a command in the environment of an instance",
        options=PROXY_OPTIONS,
    ),
    Command(
        "flux relay",
        relay_broker,
        nargs=1,
        usage="[OPTIONS] path",
        summary="Relay messages between stdio and a broker",
    ),
)
