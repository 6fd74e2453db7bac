"""The options of Fluxion's resource module that concern its graph, which embedded brokers do not have."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from pytest_flux.embedded import pedantic
from pytest_flux.embedded.pedantic.ignored import report_setting
from pytest_flux.protocol.errors import ProtocolError

NEEDS_FLUXION = "embedded brokers have no resource graph; use an installed Fluxion"

_TUNING_KEYS = ("prune-filters", "reserve-vtx-vec", "update-interval")
# Only the reader for hwloc uses load-allowlist, so it has no effect in Fluxion either.
GRAPH_KEYS = ("load-file", "load-format", "load-allowlist", "match-format", "subsystems", "traverser", *_TUNING_KEYS)
_READERS = ("rv1exec", "rv1exec_force", "grug", "hwloc", "jgf", "jgf_shorthand")
_WRITERS = ("rv1_nosched", "rv1", "rv1_shorthand")
_WRITERS_WITHOUT_R = ("jgf", "jgf_shorthand", "pretty_simple", "rlite", "simple")


def check_graph_options(options: Mapping[str, str], warn: Callable[[str], None]) -> None:
    """Raise ProtocolError for a value that cannot work, and ``warn`` of one that Fluxion replaces by its default."""
    if "load-file" in options:
        raise ProtocolError(f"load-file={options['load-file']}: {NEEDS_FLUXION}")
    if any(entry.partition(":")[0] != "containment" for entry in options.get("subsystems", "containment").split(",")):
        raise ProtocolError(f"subsystems={options['subsystems']}: {NEEDS_FLUXION}")
    if options.get("traverser", "simple") not in ("simple", "flexible"):
        raise ProtocolError(f"Unknown traverser policy ({options['traverser']})! Valid values: simple, flexible")
    filters = options.get("prune-filters", "")
    if filters.strip() and not all(part.strip() for pair in filters.split(",") for part in pair.partition(":")):
        raise ProtocolError(f"prune-filters={filters}: expected pairs of resource types, such as ALL:core,ALL:gpu")
    reader, writer = options.get("load-format", _READERS[0]), options.get("match-format", _WRITERS[0])
    if writer in _WRITERS_WITHOUT_R:
        raise ProtocolError(f"match-format={writer} does not produce an R. Valid values: {', '.join(_WRITERS)}")
    if writer not in _WRITERS:
        warn(f"Unknown match format ({writer})! Using default. Valid values: {', '.join(_WRITERS)}")
    if reader not in _READERS:
        warn(f"Unknown resource reader ({reader})! Using default. Valid values: {', '.join(_READERS)}")


def graph_params(options: Mapping[str, str]) -> dict[str, str | int | None]:
    """The options that are in force, as Fluxion reports them. An unknown format has been replaced by the default."""
    params: dict[str, str | int | None] = {key: options.get(key) for key in ("load-file", "load-allowlist")}
    for key, valid in (("load-format", _READERS), ("match-format", _WRITERS)):
        params[key] = options[key] if options.get(key) in valid else valid[0]
    for key in ("reserve-vtx-vec", "update-interval"):
        params[key] = int(text) if (text := options.get(key, "")).isdecimal() and len(text) <= 10 else 0
    defaults = {"subsystems": "containment", "prune-filters": "ALL:core,ALL:node", "traverser": "simple"}
    return params | {key: options.get(key, default) for key, default in defaults.items()}


def report_ignored(module: str, options: Mapping[str, str]) -> None:
    """Report the options that have no effect. Pedantic mode raises FluxError for those that can change a decision."""
    for key, value in options.items():
        setting = f"{module}.{key}={value}"
        if (key == "load-format" and value in _READERS[2:]) or (key, value) == ("traverser", "flexible"):
            effect = "passes it to Fluxion, which builds or searches its resource graph with it"
            pedantic.check("ignored settings", setting=setting, effect=effect)
        elif key == "match-format" and value in _WRITERS[1:]:
            report_setting(setting, "passes it to Fluxion, which adds the key 'scheduling' to the R of each job")
        elif key in _TUNING_KEYS:
            report_setting(setting, "tunes the performance of Fluxion with it")
