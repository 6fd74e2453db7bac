"""A day: a list of faults and the settings of an instance, as a value that can be passed to tests."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import timedelta
from typing import Any, Protocol

from pytest_flux.clock.clock import Delay, InstanceClock
from pytest_flux.instance.copying import copy_containers
from pytest_flux.instance.fault_injection.base import Fault, as_text
from pytest_flux.instance.fault_injection.injector import Faults, tell
from pytest_flux.instance.fault_injection.target import Condition
from pytest_flux.system.unpatched import os

SIZE = 4
"""The number of nodes, if none is given."""


def settings_for_faults(attrs: Mapping[str, object]) -> dict[str, Any]:
    """Return settings for an instance in which all kinds of faults can happen. ``attrs`` are broker attributes."""
    # Make all brokers children of rank 0, so that the loss of one does not disconnect others.
    attrs = {"tbon.topo": "kary:0", **attrs}
    return {"broker": "embedded", "clock": "manual", "attrs": attrs}


class HasFaults(Protocol):
    """An instance, as far as a bad day uses it."""

    @property
    def faults(self) -> Faults:
        """The faults of the instance."""

    @property
    def clock(self) -> InstanceClock:
        """The clock of the instance."""


def check_settings(function: str, settings: Mapping[str, Any]) -> None:
    """Raise ValueError for settings that a day cannot honor, because it needs a virtual clock."""
    if settings.get("broker", "auto") not in ("auto", "embedded"):
        raise ValueError(
            f"{function}(broker={settings['broker']!r}): a day needs the virtual clock of embedded brokers; for "
            "faults in a real Flux, use flux_instance.faults.add() or the flux_faults marker"
        )
    if settings.get("clock", "manual") is None:
        raise ValueError(
            f"{function}(clock=None): a day needs a virtual clock; for faults in real time, use "
            "flux_instance.faults.add() or the flux_faults marker"
        )


def locate_inputs(settings: Mapping[str, Any]) -> dict[str, Any]:
    """The settings that name files to read, with absolute paths for those that exist now.

    A test may change its directory before the instance starts, and may create the other files there.
    """
    located: dict[str, Any] = {}
    for name in ("cluster", "recovery", "sandbox_copy"):
        value = settings.get(name)
        if isinstance(value, tuple):
            located[name] = tuple(map(_locate, value))
        elif value is not None:
            located[name] = _locate(value)
    return located


def _locate(path: object) -> object:
    if isinstance(path, (str, os.PathLike)) and not os.path.isabs(path) and os.path.exists(path):
        return os.path.abspath(path)
    return path


def _plain(value: object) -> object:
    """Replace path objects and timedeltas, so that the repr of a setting can be pasted without an import."""
    if isinstance(value, dict):
        return {key: _plain(each) for key, each in value.items()}
    if isinstance(value, (list, tuple)):
        return type(value)(map(_plain, value))
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if isinstance(value, timedelta):
        return value.total_seconds()
    return value


class Day:
    """Faults, and the settings of their instance. ``pytest_flux.faults.BadDay`` adds the method that starts it."""

    def __init__(
        self,
        faults: Sequence[Fault],
        mock: Delay | None,
        settings: Mapping[str, Any],
        *,
        is_generated: bool = False,
        inputs: Mapping[str, Any] | None = None,
    ) -> None:
        for fault in faults:
            if not isinstance(fault, Fault):
                raise TypeError(f"bad_day(): expected a fault such as drain(rank=2, at='3m'), got {fault!r}")
        check_settings("bad_day", settings)
        self.faults = tuple(faults)
        self.mock = None if mock is None else as_text(mock)
        self.settings: dict[str, Any] = copy_containers(settings)
        # These are separate from the settings, so that the repr has no paths of this machine.
        self._inputs = locate_inputs(self.settings) if inputs is None else inputs
        # Random faults often miss, which is not worth a notice.
        self._is_generated = is_generated

    def __repr__(self) -> str:
        words = [*map(repr, self.faults), *(f"{name}={_plain(value)!r}" for name, value in self.settings.items())]
        words += [f'mock="{self.mock}"'] if self.mock is not None else []
        return f"bad_day({', '.join(words)})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Day) and repr(self) == repr(other)

    def __hash__(self) -> int:
        return hash(repr(self))

    def instance_settings(self) -> dict[str, Any]:
        """Return the keywords with which the instance of this day is started."""
        settings = {
            "size": SIZE,
            **self.settings,
            **self._inputs,
            **settings_for_faults(self.settings.get("attrs", {})),
        }
        if "clock" in self.settings:
            settings["clock"] = self.settings["clock"]
        if self.mock is not None:
            settings["conf"] = _with_mock(settings.get("conf"), self.mock)
        return settings

    @contextmanager
    def happen(self, flux: HasFaults, *always: Condition, stretch: bool | Delay = False) -> Iterator[None]:
        """Cause the faults in ``flux``, which is already running. Other arguments: see ``BadDay.instance``."""
        faults = flux.faults
        try:
            with flux.clock.follow(stretch=stretch):
                faults.add(*self.faults, optional=self._is_generated)
                if always:
                    faults.always(*always)
                yield
                faults.check()
        except BaseException as error:
            error.add_note(f"{self!r}\n{tell(faults.history)}".rstrip())
            raise


def _with_mock(conf: object, runtime: str) -> dict[str, Any]:
    """Add the runtime of mock jobs to a configuration."""
    if conf is not None and not isinstance(conf, Mapping):
        raise TypeError(f"bad_day(): conf={conf!r}: expected a mapping, because mock= is given")
    tables = dict(conf or {})
    return {**tables, "exec": {**tables.get("exec", {}), "mock": runtime}}
