"""`flux module` and `flux modprobe`: load, remove and examine the modules of a broker.

`flux modprobe` also loads the modules' dependencies, and runs the scripts rc1 and rc3. ``flux.modprobe`` from PyPI's
`flux-python` computes which modules are needed, in which order and on which ranks. `flux-python` must be installed
anyway, because scripts for modprobe import ``flux.modprobe``. pytest-flux only adds the command line, and
``embedded/libexec/modprobe``, which lists the modules that are built into an embedded broker.
"""

from __future__ import annotations

import errno
import json
import os
import sys
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from pytest_flux.embedded.commands.argument_values import positional
from pytest_flux.embedded.commands.arguments import ArgumentCommand
from pytest_flux.embedded.commands.command import Command, CommandError, Context, explaining, naming, reason
from pytest_flux.embedded.commands.event_format import TRACE_OPTIONS, trace
from pytest_flux.environment import python_path
from pytest_flux.environment.bindings_remedy import install_command
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.options import Option

if TYPE_CHECKING:
    from pytest_flux.client import Flux
    from pytest_flux.protocol.options import Options

LIST_OPTIONS = (Option("long", "l", usage="Print the path of each module too"),)
STATS_OPTIONS = (
    Option("parse", "p", "OBJNAME", usage="Print only this dot-separated key"),
    Option("scale", "s", "N", usage="Multiply the number by N"),
    Option("type", "t", "int|double", usage="Convert the number to this type"),
    Option(
        "rusage",
        "R",
        "[self|children|thread]",
        optional=True,
        attached=True,
        usage="Print resource usage instead (default: self)",
    ),
    Option("clear", "c", usage="Clear the module's statistics on this broker"),
    Option("clear-all", "C", usage="Clear the statistics on all brokers"),
)
DEBUG_OPTIONS = (
    Option("clear", "C", usage="Clear all flags"),
    Option("set", "S", "MASK", usage="Set the flags to MASK"),
    Option("setbit", "s", "MASK", usage="Set these flags"),
    Option("clearbit", "c", "MASK", usage="Clear these flags"),
)
LOAD_OPTIONS = (
    Option("name", argument="NAME", usage="Override the module name"),
    Option("exec", usage="Run the module in a separate process"),
)
REMOVE_OPTIONS = (
    Option("force", "f", usage="Ignore a module that is not loaded"),
    Option("cancel", usage="Cancel an unresponsive module"),
)

_MAX_IDLE = 99
_STATES = "IRFX"
_SERVICES_WIDTH = 8


def list_modules(options: Options, context: Context) -> int:
    """Print a table of modules."""
    with context.open() as flux, naming("list"):
        modules = flux.rpc("module.list").get()["mods"]
    header = f"{'Module':<25} {'Idle':>4}  S Sendq Recvq"
    print(f"{header} {'Service':<8} Path" if options.has("long") else f"{header} Service")
    for module in modules:
        print(format_module(module, long=options.has("long")))
    return 0


def format_module(module: dict[str, Any], *, long: bool) -> str:
    """Format one line of the table."""
    idle = str(module["idle"]) if module["idle"] <= _MAX_IDLE else "idle"
    state = _STATES[module["status"]] if 0 <= module["status"] < len(_STATES) else "?"
    queues = f"{module.get('sendqueue', 0):>5} {module.get('recvqueue', 0):>5}"
    services = ",".join(name for name in module["services"] if name != module["name"])
    line = f"{module['name']:<25.25} {idle:>4}  {state} {queues} "
    if not long:
        return line + services
    if len(services) > _SERVICES_WIDTH:
        services = services[: _SERVICES_WIDTH - 1] + "+"
    return f"{line}{services:<{_SERVICES_WIDTH}} {module['path']}"


def stats(options: Options, context: Context) -> int:
    """Print or clear a module's statistics."""
    service = options.arguments[0]
    with context.open() as flux:
        if options.has("clear-all"):
            flux.send_event(f"{service}.stats-clear")
            return 0
        if options.has("clear"):
            method = "stats-clear"
        elif options.has("rusage"):
            method = "rusage"
        else:
            method = "stats-get"
        who = options.get("rusage")
        topic = f"{service}.{method}"
        try:
            answer = flux.rpc(topic, {"who": who} if who and method == "rusage" else None).get()
        except FluxError as error:
            text = os.strerror(error.errnum) if options.has("clear") else reason(error)
            raise CommandError(f"{topic}: {text}") from None
    if not options.has("clear"):
        print(_format_value(answer, options))
    return 0


def _format_value(value: object, options: Options) -> str:
    if path := options.get("parse"):
        for key in path.split("."):
            if not isinstance(value, dict) or key not in value:
                raise CommandError(f"`{path}' not found in response")
            value = value[key]
    try:
        scale = float(options.get("scale", "1") or "")
    except ValueError:
        raise CommandError("flux-module stats: stats: Option 'scale' requires a floating point argument") from None
    kind = options.get("type")
    number = value if isinstance(value, (int, float)) and not isinstance(value, bool) else None
    if kind == "int" or isinstance(number, int):
        return str(int((number or 0) * scale))
    if kind == "double" or isinstance(number, float):
        return f"{(number or 0) * scale:f}"
    return json.dumps(value, indent=1, ensure_ascii=False)


def debug(options: Options, context: Context) -> int:
    """Change a module's debug flags if the options say so, and print them."""
    if len(options.arguments) != 1:
        raise CommandError("flux-debug requires service argument")
    topic = f"{options.arguments[0]}.debug"
    request: dict[str, Any] = {"op": "setbit", "flags": 0}
    if options.has("clear"):
        request["op"] = "clr"
    else:
        for name, operation in (("set", "set"), ("clearbit", "clrbit"), ("setbit", "setbit")):
            if options.has(name):
                request = {"op": operation, "flags": _parse_mask(options.get(name) or "")}
                break
    with context.open() as flux, naming(topic):
        print(f"{flux.rpc(topic, request).get()['flags']:#x}")
    return 0


def _parse_mask(text: str) -> int:
    try:
        # In C, a leading 0 means octal.
        return int(text, 8 if text.startswith("0") and text.isdecimal() else 0)
    except ValueError:
        raise CommandError(f"'{text}' is not a valid flag mask") from None


def load(options: Options, context: Context) -> int:
    """Load a module."""
    with context.open() as flux:
        _load(flux, options)
    return 0


def _load(flux: Flux, options: Options) -> None:
    path, *arguments = options.arguments
    request: dict[str, Any] = {"path": _canonical(path), "args": arguments, "exec": options.has("exec")}
    if options.has("name"):
        request["name"] = options.get("name")
    with explaining(f"load {path}"):
        flux.rpc("module.load", request).get()


def remove(options: Options, context: Context) -> int:
    """Remove a module."""
    with context.open() as flux:
        _remove(flux, options.arguments[0], options)
    return 0


def _remove(flux: Flux, name: str, options: Options) -> None:
    with explaining(f"remove {name}"):
        try:
            flux.rpc("module.remove", {"name": _canonical(name), "cancel": options.has("cancel")}).get()
        except FluxError as error:
            if not (options.has("force") and error.errnum == errno.ENOENT):
                raise


def reload(options: Options, context: Context) -> int:
    """Remove a module, and load it again."""
    with context.open() as flux:
        _remove(flux, options.text("name", options.arguments[0]), options)
        _load(flux, options)
    return 0


def _canonical(path: str) -> str:
    """Return the real path of a module's file, because the broker may have another working directory.

    The name of a module is returned unchanged.
    """
    if "/" not in path and not path.endswith(".so"):
        return path
    try:
        return os.path.realpath(path, strict=True)
    except OSError as error:
        raise CommandError(f"could not canonicalize module path '{path}': {error.strerror}") from None


def trace_messages(options: Options, context: Context) -> int:
    """Print the messages that this broker exchanges with its modules, or only with the modules in the arguments."""
    names = options.arguments
    request = {"topic_glob": options.get("topic", "*"), "names": names}
    try:
        return trace("module.trace", request, options, context, width=max(map(len, names), default=0))
    except KeyboardInterrupt:
        return 0


_DRY_RUN = Option("dry-run", usage="Print the actions without performing them")
_VERBOSE = Option("verbose", "v", usage="Print tasks as they run")
_SHOW_DEPS = Option("show-deps", usage="Print task dependencies as JSON")
_TIMING = Option("timing", usage="Store task timings in the key modprobe.stats")
_CHOICE = (
    Option("set-alternative", "S", argument="NAME=MODULE", usage="Let MODULE provide the service NAME"),
    Option("disable", "D", argument="NAME", usage="Disable a module or task"),
)


def _modprobe(**settings: bool) -> Any:  # noqa: ANN401 - Flux has no types
    """Return a ``flux.modprobe.Modprobe`` with the configured modules."""
    sys.path[:0] = [place for place in python_path.directories(os.environ) if place not in sys.path]
    python_path.add_bindings(os.environ)
    try:
        from flux.modprobe import Modprobe
    except ImportError as error:
        raise CommandError(f"{error}: modprobe requires the flux Python package: {install_command()}") from None
    return Modprobe(**settings).configure_modules()


def _disable(modprobe: Any, values: Iterable[str] = ()) -> None:  # noqa: ANN401
    for value in (os.environ.get("FLUX_MODPROBE_DISABLE", ""), *values):
        for name in filter(None, value.split(",")):
            modprobe.disable(name)


def _run_tasks(options: Options, script: str, *, timing: bool = False) -> int:
    modprobe = _modprobe(timing=timing, verbose=options.has("verbose"), dry_run=options.has("dry-run"))
    start = modprobe.timestamp
    modprobe.read_rcfile(script)
    _disable(modprobe)
    modprobe.add_timing("configure", start)
    dependencies = modprobe.get_deps(modprobe.solve(modprobe.active_tasks))
    if options.has("show-deps"):
        print(json.dumps(dependencies))
        return 0
    modprobe.run(dependencies)
    if timing and modprobe.rank == 0:
        import flux.kvs

        flux.kvs.put(modprobe.context.handle, "modprobe.stats", modprobe.timing)
        flux.kvs.commit(modprobe.context.handle)
    return int(modprobe.exitcode)


def run(options: Options, context: Context) -> int:
    """Run the tasks of a script."""
    (path,) = positional(options, context, "FILE")
    return _run_tasks(options, path)


def rc1(options: Options, context: Context) -> int:
    """Load the modules, and run the scripts of the directories rc1.d."""
    os.environ["FLUX_RC_USE_MODPROBE"] = "t"
    return _run_tasks(options, "rc1", timing=options.has("timing"))


def rc3(options: Options, context: Context) -> int:
    """Remove the modules, and run the scripts of the directories rc3.d."""
    os.environ["FLUX_RC_USE_MODPROBE"] = "t"
    modprobe = _modprobe(verbose=options.has("verbose"), dry_run=options.has("dry-run"))
    modprobe.set_remove()
    modprobe.read_rcfile("rc3")
    modprobe.run(modprobe.get_deps(modprobe.active_tasks))
    return int(modprobe.exitcode)


def load_required(options: Options, context: Context) -> int:
    """Load modules and their dependencies, unless they are loaded already."""
    modules = positional(options, context, "MODULE")
    modprobe = _modprobe(dry_run=options.has("dry-run"))
    try:
        modprobe.load(modules)
    except FileExistsError:
        print("flux-modprobe: INFO: All modules and dependencies are already loaded", file=sys.stderr)
    return int(modprobe.exitcode)


def remove_unneeded(options: Options, context: Context) -> int:
    """Remove modules, and dependencies that no other module needs."""
    modules = positional(options, context, "MODULE")
    modprobe = _modprobe(dry_run=options.has("dry-run"))
    modprobe.remove(modules)
    return int(modprobe.exitcode)


def _chosen(options: Options) -> Any:  # noqa: ANN401
    modprobe = _modprobe()
    for entry in options.all("set-alternative"):
        name, equals, module = entry.partition("=")
        if not name or not equals:
            raise CommandError(f"--set-alternative: invalid value '{entry}'")
        modprobe.set_alternative(name, module)
    _disable(modprobe, options.all("disable"))
    return modprobe


def show(options: Options, context: Context) -> int:
    """Print the description of a module, as JSON."""
    (name,) = positional(options, context, "MODULE")
    print(json.dumps(_chosen(options).resolve_service(name).to_dict(), default=str))
    return 0


def list_dependencies(options: Options, context: Context) -> int:
    """Print a module's dependencies as a tree; without --full, each module appears only once."""
    (name,) = positional(options, context, "MODULE")
    modprobe = _chosen(options)
    from flux.util import Tree

    root = Tree(name)
    waiting, seen = [root], set[str]()
    while waiting:
        tree = waiting.pop(0)
        task = modprobe.get_task(tree.label)
        seen.add(task.name)
        for required in task.requires:
            if options.has("full") or required not in seen:
                seen.add(required)
                branch = Tree(required)
                waiting.append(branch)
                tree.append_tree(branch)
        if task.name != tree.label:
            tree.label += f" ({task.name})"
    root.render()
    return 0


COMMANDS = (
    Command(
        "flux-module",
        subcommands=(
            Command("flux-module list", list_modules, nargs=0, summary="List the modules", options=LIST_OPTIONS),
            Command(
                "flux-module stats",
                stats,
                nargs=1,
                usage="[OPTIONS] module",
                summary="Print module statistics",
                options=STATS_OPTIONS,
            ),
            Command(
                "flux-module debug",
                debug,
                usage="[OPTIONS] module",
                summary="Print or change debug flags",
                options=DEBUG_OPTIONS,
            ),
            Command(
                "flux-module load",
                load,
                nargs=(1, None),
                usage="[OPTIONS] module [ARGUMENT...]",
                summary="Load a module",
                options=LOAD_OPTIONS,
            ),
            *(
                Command(
                    f"flux-module {name}",
                    remove,
                    nargs=1,
                    usage="[OPTIONS] module",
                    summary="Remove a module",
                    options=REMOVE_OPTIONS,
                )
                for name in ("remove", "unload")
            ),
            Command(
                "flux-module reload",
                reload,
                nargs=(1, None),
                usage="[OPTIONS] module [ARGUMENT...]",
                summary="Remove a module and load it again",
                options=(*REMOVE_OPTIONS, *LOAD_OPTIONS),
            ),
            Command(
                "flux-module trace",
                trace_messages,
                usage="[OPTIONS] [module...]",
                summary="Print messages between the broker and its modules",
                options=(
                    Option("topic", "T", "GLOB", usage="Show only messages with a matching topic"),
                    *TRACE_OPTIONS,
                ),
            ),
        ),
    ),
    ArgumentCommand(
        "flux-modprobe",
        summary="Load and remove modules with their dependencies, and run rc1 and rc3",
        subcommands=(
            ArgumentCommand(
                "flux-modprobe load", load_required, usage="[--dry-run] MODULE [MODULE ...]", options=(_DRY_RUN,)
            ),
            ArgumentCommand(
                "flux-modprobe remove", remove_unneeded, usage="[--dry-run] MODULE [MODULE ...]", options=(_DRY_RUN,)
            ),
            ArgumentCommand(
                "flux-modprobe run", run, usage="[OPTIONS] FILE", options=(_SHOW_DEPS, _VERBOSE, _DRY_RUN)
            ),
            ArgumentCommand("flux-modprobe rc1", rc1, options=(_TIMING, _SHOW_DEPS, _VERBOSE, _DRY_RUN)),
            ArgumentCommand("flux-modprobe rc3", rc3, options=(_VERBOSE, _DRY_RUN)),
            ArgumentCommand(
                "flux-modprobe list-dependencies",
                list_dependencies,
                usage="[OPTIONS] MODULE",
                options=(*_CHOICE, Option("full", "f", usage="Include duplicate dependencies")),
            ),
            ArgumentCommand("flux-modprobe show", show, usage="[OPTIONS] MODULE", options=_CHOICE),
        ),
    ),
)
