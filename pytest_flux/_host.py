"""The one connection from the library to pytest.

The library calls the methods of a :class:`Host`. Outside pytest they do nothing. The plugin provides its own host
(``plugin/host.py``) for the length of a session. A session inside a test replaces the outer one's host until it ends.

Every pytest run and most `flux` commands import this module, so it imports nothing of the package.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple


class Facts(NamedTuple):
    """What follows from the options and the first environment of the program. It is the same for all tests."""

    inherited_uri: str = ""
    """The FLUX_URI with which the program has started, even if that is hidden now; '' if it is unknown."""
    hidden_slurm_job: str | None = None
    """The id of the enclosing Slurm job, if real brokers must not inherit its time limit."""
    admits_guests: bool = False
    """Whether new brokers must tell the tested code from ``flux_instance.owner``, whatever their settings."""
    base_directory: str | None = None
    """The parent of ``tmp_path``, if the user has chosen it."""

    def hide_slurm_job(self, environ: dict[str, str]) -> None:
        """Remove that Slurm job from ``environ``. A test may have set another one on purpose."""
        if environ.get("SLURM_JOB_ID") == self.hidden_slurm_job:
            environ.pop("SLURM_JOB_ID", None)


class Host:
    """The program that uses the library. Methods may be called from any thread.

    ``Any`` stands for the classes of higher layers, which this module cannot name.
    """

    takes_findings = False
    """Whether :meth:`report` shows findings to the user."""

    def report(self, finding: Any) -> None:
        """Attach a Finding to the current test."""

    # -- instances

    def adjust_settings(self, settings: Any) -> Any:
        """Return the Settings with which ``pytest_flux.start()`` starts an instance."""
        import dataclasses

        # Real brokers run no programs on fake nodes.
        if settings.broker == "auto" and settings.has_fake_nodes:
            return dataclasses.replace(settings, broker="embedded")
        return settings

    def inherited_sandbox(self) -> dict[str, Any]:
        """The values of ``sandbox`` and ``sandbox_copy`` that ``pytest_flux.start()`` inherits from a test."""
        return {}

    def instance_started(self, instance: Any) -> None:
        """Note that a FluxInstance is running."""

    def history_started(self, lifecycle: Any) -> None:
        """Note that a Lifecycle has started a new history of jobs."""

    def show_other_release(self, line: str) -> bool:
        """Show a line about the release of flux-core at the end of the run. Return whether there is a run."""
        return False

    def before_stop(self, lifecycle: Any, *, is_kill: bool) -> None:
        """Note that the user is about to end a running instance with ``stop()``, a ``with`` block or ``kill()``."""

    def before_disconnect(self, lifecycle: Any) -> None:
        """Note that any kind of stop or kill is about to close the connections of a Lifecycle."""

    def block_ended(self, lifecycle: Any) -> None:
        """Note that the ``with`` block of an instance has ended."""

    def no_jobs_listed(self, lifecycle: Any) -> None:
        """Note that the list of jobs has been read while it was empty."""

    def looped_over_no_jobs(self, lifecycle: Any) -> None:
        """Note that a loop has begun over an empty result of ``wait_all()``."""

    # -- the instances of fixtures

    def jobs_of_fixtures(self, lifecycle: Any) -> set[int]:
        """The ids of the jobs that belong to fixtures which outlive the current test."""
        return set()

    def add_finalizer(self, finalizer: Callable[[], None]) -> None:
        """Call ``finalizer`` at the end of the current test or fixture."""

    def stand_in_directory(self) -> str | None:
        """A directory with a short path for stand-ins that outlive a run directory; None if there is none."""
        return None

    def start_another(self, size: int | None, given: Mapping[str, Any]) -> Any:
        """Serve a call such as ``flux_instance(size=4)``, and return a FluxInstance."""
        raise TypeError("only the instance of a fixture can start others; use pytest_flux.start(size=2)")

    # -- this process

    def current_test(self) -> str:
        """The name of the test that is running, for a message."""
        return "a test"

    def start_of_test(self) -> int | None:
        """The real time at which the current test has started, in nanoseconds. Its first instance starts it."""
        return None

    def environ_of_test(self, present: Mapping[str, str]) -> Mapping[str, str]:
        """The environment in which the current test has got its first instance; ``present`` if that is now."""
        return present

    def facts(self) -> Facts:
        """What the host has inherited and been told."""
        return Facts()

    def environ_changed(self, before: Mapping[str, str], is_over: Callable[[], bool]) -> None:
        """Note a temporary change from ``before`` to the present ``os.environ``. It lasts until ``is_over()``."""

    def needs_replacement(self) -> bool:
        """Whether later tests need our replacement for Flux's C module (``environment/bindings_choice.py``)."""
        return False

    def replacement_remedy(self) -> str | None:
        """How the user asks for that replacement, if there is a better way than the environment variable."""
        return None

    def directories(self) -> tuple[list[str], list[str]]:
        """The directories of the project, which a sandbox can read, and the temporary ones, which it can write."""
        return [], []


NO_HOST = Host()
_hosts = [NO_HOST]


def current() -> Host:
    """The host of the innermost session."""
    return _hosts[-1]


def install(host: Host) -> Callable[[], None]:
    """Make ``host`` the current one. Return a function that removes it."""
    _hosts.append(host)
    return lambda: _hosts.remove(host)


def is_nested() -> bool:
    """Whether the innermost session runs inside another one."""
    return len(_hosts) > 2
