"""The settings of one instance: an immutable value, which is checked here, wherever it comes from."""

from __future__ import annotations

import functools
import itertools
import json
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from pytest_flux.client.hints import nearest
from pytest_flux.instance.copying import copy_containers
from pytest_flux.instance.setting_table.conflicts import Conflict, find_conflicts
from pytest_flux.instance.setting_table.generated import (
    FixtureKeywords,
    MarkerKeywords,
    Path,
    SettingsFields,
    SettingsKeywords,
)
from pytest_flux.instance.setting_table.kinds import split_words
from pytest_flux.instance.setting_table.table import KEYWORDS, OF_INSTANCE, OF_TEST, OPTIONS
from pytest_flux.launcher.spec import LaunchError, LaunchSpec, hostnames
from pytest_flux.protocol.base_error import PytestFluxError
from pytest_flux.protocol.schedulers import FLUXION_MODULES
from pytest_flux.system.unpatched import os

__all__ = ["FixtureKeywords", "MarkerKeywords", "Path", "Settings", "SettingsError", "SettingsKeywords"]

NAMES = tuple(setting.name for setting in OF_INSTANCE)
DEFINING = tuple(setting.name for setting in OF_INSTANCE if setting.is_defining)
"""The settings that an existing instance must match for a test to run on it."""

CORES_OF_PERSONALITY = {"job": 2, "system": 1}
"""The default number of cores per rank, where it is not that of the machine."""

COUNTS = ("cores", "gpus")
_RESOURCE_SOURCES = ("cluster", "recovery", "conf", "broker_opts", "statedir", "attrs")
"""The settings that can determine the resources in another way."""

_PLAIN_NAME = re.compile(r"[^.=]+")
_FAKE_NODES_OPTION = re.compile(r"(--conf=)?fake-resources[.=]")


class SettingsError(ValueError, PytestFluxError):
    """A setting is invalid. The message names the setting, its value and a valid alternative.

    Fixtures and markers, including ``flux_instance_factory``, raise ``pytest.UsageError`` with this message instead.
    """

    __module__ = "pytest_flux"


def _suggesting[T](kind: type[T]) -> type[T]:
    """Make the constructor of a dataclass suggest the nearest keyword when it gets an unknown one."""
    make: Callable[..., None] = vars(kind)["__init__"]

    @functools.wraps(make)
    def init(self: T, *values: object, **given: object) -> None:
        _check_names(given, f"{kind.__name__}()", ())
        make(self, *values, **given)

    kind.__init__ = init  # type: ignore[method-assign,assignment]
    return kind


@_suggesting
@dataclass(frozen=True)
class Settings(SettingsFields):  # noqa: D101 - the docstring is generated too
    __doc__ = SettingsFields.__doc__

    def __post_init__(self) -> None:
        for name in NAMES:
            object.__setattr__(self, name, copy_containers(getattr(self, name)))
        try:
            values = {setting.name: setting.check(getattr(self, setting.name)) for setting in OF_INSTANCE}
        except ValueError as error:
            raise SettingsError(str(error)) from None
        # Store the normal forms last, so that an error shows the values as the user wrote them.
        for _, message in find_conflicts(self):
            raise SettingsError(message)
        values["sandbox"] = values["sandbox"] or bool(values["sandbox_copy"])
        for name, value in values.items():
            object.__setattr__(self, name, value)

    @property
    def has_fake_nodes(self) -> bool:
        """Whether the instance simulates its nodes, because of ``cluster`` or the table ``fake-resources``."""
        is_in_options = any(_FAKE_NODES_OPTION.match(word) for word in split_words(self.broker_opts))
        return self.cluster is not None or "fake-resources" in self.conf or is_in_options

    def _with_cluster(self, spec: LaunchSpec) -> LaunchSpec:
        if self.cluster is None:
            return spec
        from pytest_flux.launcher.cluster import with_cluster

        paths = self.cluster if isinstance(self.cluster, tuple) else (self.cluster,)
        try:
            return with_cluster(spec, [os.fspath(path) for path in paths])
        except LaunchError as error:
            raise SettingsError(f"cluster: {error}") from None

    def spec(self) -> LaunchSpec:
        """Internal: the launch spec. It has no initial program, so the instance runs until it is stopped."""
        own = {"broker.rc2_none": "1", "log-stderr-mode": "local", "log-stderr-level": "6"}
        attrs = {**own, **{name: str(value) for name, value in self.attrs.items()}}
        if self.statedir is not None:
            attrs["statedir"] = os.fspath(self.statedir)
        target = None if self.recovery is None or isinstance(self.recovery, bool) else os.fspath(self.recovery)
        conf = tuple(_assignments(self.conf, ""))
        implied = "fluxion" if any(setting.startswith(FLUXION_MODULES) for setting in conf) else None
        # A setting goes to the field of the same name. Only those that need a conversion are named here.
        spec = LaunchSpec(**{name: getattr(self, name) for name in NAMES if name in LaunchSpec._fields})._replace(
            rundir=None if self.rundir is None else os.fspath(self.rundir),
            rundir_create=self.rundir is not None,
            setattrs=tuple(f"{name}={value}" for name, value in attrs.items()),
            conf=conf,
            recovery=bool(self.recovery),
            recovery_target=target,
            exit_timeout=float(self.exit_timeout),
            scheduler=self.scheduler or implied,
            exit_mode=self.exit_mode or ("leader" if self.personality == "system" else "any"),
            wrap=wrap_words(self),
            sandbox=() if self.sandbox else None,
            broker_opts=split_words(self.broker_opts),
            admits_guests="access.allow-guest-user=true" in conf,
        )
        if spec.has_counts and spec.cores is None:
            spec = spec._replace(cores=CORES_OF_PERSONALITY.get(self.personality))
        return self._with_cluster(spec)


def wrap_words(settings: Settings) -> tuple[str, ...]:
    """The words of the setting ``wrap``."""
    return split_words(settings.wrap)


def _assignments(table: Mapping[str, Any], prefix: str) -> list[str]:
    """Convert a table to arguments of `--conf`: NAME.NAME=JSON. Raises SettingsError."""
    result: list[str] = []
    for name, value in table.items():
        key = f"{prefix}{name}"
        if not _PLAIN_NAME.fullmatch(str(name)):
            raise SettingsError(f"conf: {key!r}: a table name cannot contain '.' or '='")
        # Make a separate argument for each entry of a table, unless the table is empty or has a name that cannot be
        # part of a dotted name.
        if isinstance(value, Mapping) and value and all(_PLAIN_NAME.fullmatch(str(inner)) for inner in value):
            result += _assignments(value, f"{key}.")
            continue
        try:
            result.append(f"{key}={json.dumps(value, allow_nan=False)}")
        except (TypeError, ValueError) as error:
            raise SettingsError(f"conf: {key}={value!r}: {error}") from None
    return result


_OTHER_NAMES = {
    "'size'": "n nodes nnodes num_nodes ranks brokers nbrokers workers count",
    "'conf'": "configuration config settings",
    "'attrs'": "attributes setattr attr",
    "'broker'": "engine backend kind",
    "'role'": "user guest owner",
    "'hosts'": "hostnames nodelist",
    "'cluster'": "site machine resources",
    "'cores'": "cpus ncpus cores_per_node",
    "'gpus'": "gpus_per_node",
    "pytest.mark.flux_faults(...), or flux_instance.faults": "faults fault",
    **{f"pytest.mark.flux({each.name}=...), which applies to a whole test": each.name for each in OF_TEST},
    "the option --flux-scope, or a fixture from pytest_flux.flux_instance(scope=...)": "scope",
    "the option --flux-shared, or a fixture from pytest_flux.flux_instance(shared=True)": "shared",
    "a fixture from pytest_flux.flux_instance(autouse=True)": "autouse",
    **{
        f"the option {each.option}, which applies to the whole run": name
        for name, each in OPTIONS.items()
        if name not in KEYWORDS
    },
}
"""Other names that people try for the settings."""


def _check_names(given: Iterable[str], where: str, others: tuple[str, ...]) -> None:
    for name in given:
        if name not in NAMES:
            hint = nearest(name, (*NAMES, *others), _OTHER_NAMES)
            raise SettingsError(f"{where}: unknown keyword {name!r}: {hint}")


def with_size(size: object, given: Mapping[str, Any]) -> Mapping[str, Any]:
    """Add ``size`` to the keywords of a call. It was the call's first argument: ``flux_instance_factory(4)``."""
    if size is None:
        return given
    if "size" in given:
        raise SettingsError(f"{size!r}, size={given['size']!r}: the size was given twice")
    return {"size": size, **given}


def update(settings: Settings, given: Mapping[str, Any], where: str, others: tuple[str, ...] = ()) -> Settings:
    """The settings with changed values. ``where`` names the source of the values in errors. Raises SettingsError.

    ``others`` are further keywords that the caller accepts, so that errors can suggest them.
    """
    values = _checked(given, settings.size, where, others)
    try:
        result = replace(settings, **values)
        check_counts(result)
    except SettingsError as error:
        raise SettingsError(f"{where}: {error}") from None
    return result


def counts_in(given: Mapping[str, Any]) -> dict[str, Any]:
    """The keywords that set a number of cores or GPUs."""
    return {name: given[name] for name in COUNTS if given.get(name) is not None}


def check_counts(settings: Settings) -> None:
    """Raise SettingsError if the counts would have no effect. Unlike other conflicts, this one depends on files."""
    if not (counts := counts_in(vars(settings))):
        return
    from pytest_flux.launcher.counts import find_other_source

    if source := find_other_source(settings.spec(), os.environ):
        given = ", ".join(f"{name}={count}" for name, count in counts.items())
        raise SettingsError(f"{given}: the resources already come from {source.description}; remove one of the two")


def overridden_counts(values: Mapping[str, Any], places: Sequence[Mapping[str, Any]]) -> dict[str, Any]:
    """New values for inherited counts if a nearer place determines the resources in another way; otherwise empty.

    ``places`` are the keywords of each place that gives settings, the nearest last. ``values`` are the merged ones.
    """
    nearer = itertools.takewhile(lambda place: not counts_in(place), reversed(places))
    sources = {name: values[name] for place in nearer for name in _RESOURCE_SOURCES if name in place}
    if not sources or not (counts := counts_in(values)):
        return {}
    from pytest_flux.launcher.counts import find_other_source

    try:
        source = find_other_source(Settings(**counts, **sources).spec(), {})
    except SettingsError:
        # The caller reports this when it applies the values.
        return {}
    return {"cores": source.cores, "gpus": source.gpus} if source else {}


def conflicts_of(given: Mapping[str, Any], where: str, others: tuple[str, ...] = ()) -> list[Conflict]:
    """The conflicts of keywords if all other settings keep their defaults. Raises SettingsError for a wrong value."""
    return list(find_conflicts(SettingsFields(**_checked(given, SettingsFields.size, where, others))))


def _checked(given: Mapping[str, Any], size: int, where: str, others: tuple[str, ...]) -> dict[str, Any]:
    """Check each keyword by itself. Unless a size was chosen, there is one broker for each of the ``hosts``."""
    _check_names(given, where, others)
    try:
        for name, value in given.items():
            KEYWORDS[name].check(value)
    except ValueError as error:
        raise SettingsError(f"{where}: {error}") from None
    if given.get("hosts") is not None and size == 1:
        return {"size": len(hostnames(given["hosts"])), **given}
    return dict(given)


def non_defaults(settings: Settings) -> dict[str, Any]:
    """The settings that differ from the defaults, by name."""
    default = Settings()
    return {name: getattr(settings, name) for name in NAMES if getattr(settings, name) != getattr(default, name)}


def describe(settings: Settings) -> str:
    """Show the settings that differ from the defaults, as keywords: ``size=4, broker='embedded'``."""
    return ", ".join(f"{name}={value!r}" for name, value in non_defaults(settings).items()) or "size=1"
