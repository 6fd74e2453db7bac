"""The plugins that flux-core's job manager has built in: which of them are loaded, and with which settings.

This module only keeps the list. The modules in ``embedded/broker/jobs/`` do the work of each plugin, unless it is
removed. All other plugins are libraries that only flux-core's job manager can load
(``embedded/broker/modules/takeover.py``).
"""

from __future__ import annotations

import errno
import os
from fnmatch import fnmatchcase
from typing import Any

from pytest_flux.protocol.config_tables import unpack_table
from pytest_flux.protocol.errors import FluxError, ProtocolError

_BUILTINS = (
    ".priority-default",
    ".limit-job-size",
    ".limit-duration",
    ".dependency-after",
    ".dependency-singleton",
    ".begin-time",
    ".validate-duration",
    ".update-duration",
    ".history",
    ".post-event",
    ".update-queue",
)


PERILOG = "perilog.so"
"""The plugin for prologs and epilogs. It is built in here, but must be loaded like flux-core's library."""


def is_library(path: str) -> bool:
    """Whether a plugin is a shared library that is not built in."""
    return os.path.basename(path) != PERILOG and (not path.startswith(".") or "/" in path)


class Jobtap:
    """The loaded plugins. At the start of an instance, all built-in plugins are loaded."""

    def __init__(self) -> None:
        self._settings: dict[str, dict[str, Any]] = {name: {} for name in _BUILTINS}

    def __contains__(self, name: str) -> bool:
        return name in self._settings

    def names(self) -> list[str]:
        """The loaded plugins, in the order of loading."""
        return list(self._settings)

    def setting(self, name: str, key: str, default: int) -> int:
        """An integer from the settings with which a plugin was loaded."""
        value = self._settings.get(name, {}).get(key, default)
        return value if isinstance(value, int) else default

    def remove(self, pattern: str) -> None:
        """Remove plugins by name or pattern. FluxError ENOENT if none matches.

        "all" means all plugins whose names do not start with a dot.
        """
        # No wildcard matches a leading dot (FNM_PERIOD).
        names = [name for name in self._settings if name.startswith(".") == pattern.startswith(".")]
        found = [name for name in names if pattern == "all" or fnmatchcase(name, pattern)]
        if not found and pattern != "all":
            raise FluxError(errno.ENOENT, "Failed to find plugin to remove")
        for name in found:
            del self._settings[name]

    def load(self, path: str, settings: object = None) -> None:
        """Load a built-in plugin. FluxError ENOENT if there is none of that name, ENOSYS if ``path`` is a library."""
        if settings is not None and not isinstance(settings, dict):
            raise FluxError(errno.EINVAL, "jobptap: plugin conf must be a JSON object")
        if is_library(path):
            raise FluxError(errno.ENOSYS, f"{path}: an embedded broker cannot load C plugins at startup")
        if os.path.basename(path) == PERILOG:
            if PERILOG in self._settings:
                raise FluxError(errno.EEXIST, f"{PERILOG} already loaded")
            path = PERILOG
        elif path not in _BUILTINS:
            raise FluxError(errno.ENOENT)
        self._settings.pop(path, None)
        self._settings[path] = settings or {}

    def check(self, config: dict[str, Any]) -> None:
        """Check the tables that the loaded plugins read. Raises FluxError EINVAL."""
        if PERILOG in self:
            from pytest_flux.protocol.perilog_config import decode_perilog

            try:
                decode_perilog(config)
            except ProtocolError as error:
                raise FluxError(errno.EINVAL, str(error)) from None

    def configure(self, config: dict[str, Any]) -> None:
        """Load and remove plugins as ``[job-manager.plugins]`` says. Raises ProtocolError.

        Call this only at the start of an instance.
        """
        plugins = config.get("job-manager", {}).get("plugins", [])
        if not isinstance(plugins, list):
            raise ProtocolError("[job-manager.plugins] config must be an array")
        for index, entry in enumerate(plugins):
            where = f"[job-manager.plugins][{index}]: "
            unpack_table(where, entry, {"load": str, "remove": str, "conf": object})
            step = ""
            try:
                if "remove" in entry:
                    step = f"remove {entry['remove']}"
                    self.remove(entry["remove"])
                if "load" in entry:
                    step = "load"
                    self.load(entry["load"], entry.get("conf"))
                    self.check(config)
            except FluxError as error:
                raise ProtocolError(f"{where}{step}: {error.strerror}") from None
