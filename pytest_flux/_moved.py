"""Keep the names of earlier releases working after they have moved.

For modules, an import hook does this without stub files, which would have to import from higher layers. It is
last on ``sys.meta_path``, so Python consults it only for modules that do not exist. Each package that has lost
a module imports this file.
"""

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from importlib.machinery import ModuleSpec
    from types import ModuleType

MOVED = {
    "pytest_flux.client.replay": "pytest_flux.embedded.traces.on_instance",
    "pytest_flux.instance.clock": "pytest_flux.clock.clock",
    "pytest_flux.instance.fault": "pytest_flux.instance.fault_injection.kinds",
    "pytest_flux.instance.faults": "pytest_flux.instance.fault_injection.injector",
    "pytest_flux.instance.history.job_list": "pytest_flux.instance.job",
    "pytest_flux.plugin.bad_days": "pytest_flux.plugin.features.bad_days",
    "pytest_flux.plugin.bad_days.rerun": "pytest_flux.plugin.session.rerun",
    "pytest_flux.plugin.essentials": "pytest_flux.plugin.earlier_names",
    "pytest_flux.plugin.interface": "pytest_flux.plugin.earlier_names",
    "pytest_flux.plugin.options": "pytest_flux.plugin.earlier_names",
    "pytest_flux.protocol.lz4": "pytest_flux.storage.lz4",
    "pytest_flux.protocol.trace": "pytest_flux.embedded.traces.formats",
    "pytest_flux.embedded.reactor.processes": "pytest_flux.system.process_table",
    "pytest_flux.system.acting_for": "pytest_flux.system.acting_for",
    "pytest_flux.system.bindings_choice": "pytest_flux.environment.bindings_choice",
    "pytest_flux.system.child_environment": "pytest_flux.environment.child_environment",
    "pytest_flux.system.cli_plugins": "pytest_flux.embedded.cli_plugins",
    "pytest_flux.system.clock_socket": "pytest_flux.environment.clock_socket",
    "pytest_flux.system.conditions": "pytest_flux.clock.conditions",
    "pytest_flux.system.environ_changes": "pytest_flux.environment.environ_changes",
    "pytest_flux.system.fake_node": "pytest_flux.environment.fake_node",
    "pytest_flux.system.following": "pytest_flux.environment.following",
    "pytest_flux.system.initial_program": "pytest_flux.embedded.initial_program",
    "pytest_flux.system.login_node": "pytest_flux.environment.login_node",
    "pytest_flux.system.login_shell": "pytest_flux.environment.login_shell",
    "pytest_flux.system.open_mpi": "pytest_flux.system.open_mpi",
    "pytest_flux.system.own_modules": "pytest_flux._safeguards",
    "pytest_flux.system.python_path": "pytest_flux.environment.python_path",
    "pytest_flux.system.rejection_log": "pytest_flux.findings.rejection_log",
    "pytest_flux.system.safeguards": "pytest_flux._safeguards",
    "pytest_flux.system.site_environ": "pytest_flux.environment.site_environ",
    "pytest_flux.system.stand_in": "pytest_flux.environment.stand_in",
    "pytest_flux.system.stderr_copy": "pytest_flux.embedded.stderr_copy",
    "pytest_flux.system.user_coverage": "pytest_flux.environment.user_coverage",
    "pytest_flux.system.variables": "pytest_flux.environment.variables",
    "pytest_flux.system.waiting": "pytest_flux.client.waiting",
}
"""The current name of each module, by its earlier name."""

MOVED_TO_LIFECYCLE = frozenset(
    {
        *("await_killed", "begin", "begin_stop", "can_be_restored", "close_connection", "dead_brokers"),
        *("expected_ends", "failed_brokers", "fault_history", "finish_stop", "forget_faults", "has_ended"),
        *("has_full_disk", "is_stopping", "killed", "log_since", "output", "patience", "release", "renew"),
        *("suspended", "wait_rundir"),
    }
)
"""Earlier attributes of FluxInstance, which it forwards to its Lifecycle."""

MOVED_FROM_LIFECYCLE = {
    "await_killed": "run.await_killed",
    "dead_brokers": "run.dead_brokers",
    "expected_ends": "run.ends.expected",
    "failed_brokers": "run.failed_brokers",
    "fault_history": "use.fault_history",
    "has_full_disk": "run.ends.has_full_disk",
    "is_stopping": "run.is_stopping",
    "killed": "run.ends.killed",
    "log_since": "run.log_since",
    "output": "run.output",
    "release": "run.release",
    "suspended": "run.ends.suspended",
}
"""Those of them that a part of the Lifecycle owns, with their paths."""


def keep_names(cls: type, paths: "dict[str, str]") -> None:
    """Give a class assignable properties that stand for the attributes at dotted ``paths``."""
    for name, path in paths.items():
        setattr(cls, name, _alias(path))


def _alias(path: str) -> property:
    from operator import attrgetter

    owner, _, name = path.rpartition(".")
    return property(attrgetter(path), lambda self, value: setattr(attrgetter(owner)(self), name, value))


class MovedModules:
    """A finder and loader that makes an earlier name an alias of the same module object."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> "ModuleSpec | None":
        """Return a spec if ``name`` is the earlier name of a module."""
        if name not in MOVED:
            return None
        from importlib.machinery import ModuleSpec

        return ModuleSpec(name, self)  # type: ignore[arg-type]

    def create_module(self, spec: "ModuleSpec") -> None:
        """Let Python create a placeholder."""

    def exec_module(self, module: "ModuleType") -> None:
        """Replace the placeholder. The import system returns whatever ``sys.modules`` holds afterwards."""
        from importlib import import_module

        sys.modules[module.__name__] = import_module(MOVED[module.__name__])


sys.meta_path.append(MovedModules())
