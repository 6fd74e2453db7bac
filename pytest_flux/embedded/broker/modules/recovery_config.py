"""The settings of a site that recovery mode leaves out: they run the site's code, delete jobs, or need its files.

Prologs, epilogs and housekeeping stay in the configuration, because the job manager never runs them in recovery mode.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from pytest_flux.embedded.broker.core.config import Config
from pytest_flux.embedded.broker.resource.config import load_json
from pytest_flux.protocol.config_tables import has_own_plugins
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.jobtap import is_library
from pytest_flux.protocol.json_value import value_at


def restrict_config(config: Config, report: Callable[[str], None]) -> None:
    """Remove these settings from ``config``, and report each. Invalid values remain for the usual checks."""
    for table, key, reason in list(_unwanted(config)):
        del config[table][key]
        report(f"recovery: ignoring {table}.{key}: {reason}")


def _unwanted(config: Config) -> Iterator[tuple[str, str, str]]:
    for key in ("inactive-age-limit", "inactive-num-limit"):
        if value_at(config, "job-manager", key) is not None:
            yield "job-manager", key, "no jobs are purged"
    loaded = [value_at(entry, "load") for entry in _list_at(config, "job-manager", "plugins")]
    if any(isinstance(path, str) and is_library(path) for path in loaded):
        yield "job-manager", "plugins", "the site's plugins do not run"
    for worker in ("frobnicator", "validator"):
        plugins, arguments = (map(str, _list_at(config, "ingest", worker, key)) for key in ("plugins", "args"))
        if has_own_plugins(worker, plugins, arguments):
            yield "ingest", worker, "the site's plugins do not run"
    if value_at(config, "resource", "scheduling") is not None:
        yield "resource", "scheduling", "no jobs are scheduled"
    if isinstance(path := value_at(config, "resource", "path"), str):
        try:
            load_json(path, prefix="")
        except ProtocolError as error:
            yield "resource", "path", f"using the saved resources instead ({error})"


def _list_at(config: Config, *path: str) -> list[object]:
    value = value_at(config, *path)
    return value if isinstance(value, list) else []
