"""A site's own plugins, which may reject or change a job for any reason."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from pytest_flux.embedded.cli_plugins import find_cli_plugins, has_bindings
from pytest_flux.launcher.engine import find_engine
from pytest_flux.plugin.features.verify.site import Site
from pytest_flux.protocol.config_tables import has_own_plugins
from pytest_flux.protocol.json_value import value_at
from pytest_flux.system.unpatched import os, subprocess

_PATH = "FLUX_CLI_PLUGINPATH"


class SubmissionPlugins(NamedTuple):
    """The names of the plugins of the real `flux submit`, and of those that our commands do not load."""

    installed: list[str]
    missing: list[str]


def find_submission_plugins(broker: str, environ: Mapping[str, str]) -> SubmissionPlugins:
    """Find the plugins of the Flux with this broker. Unlike our commands, it also searches its own directories."""
    directories = [environ.get(_PATH, "")]
    if prefix := find_engine(broker, environ).prefix(environ):
        for name in ("confdir", "libexecdir"):
            command = [f"{prefix}/bin/flux", "config", "builtin", name]
            done = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)
            directories += (f"{directory}/cli/plugins" for directory in done.stdout.splitlines())
    installed = set(map(os.path.basename, find_cli_plugins({**environ, _PATH: ":".join(directories)})))
    loaded = set(map(os.path.basename, find_cli_plugins(environ))) if has_bindings() else set()
    return SubmissionPlugins(sorted(installed), sorted(installed - loaded))


def runs_own_plugins(site: Site) -> bool:
    """Whether a private instance of this site runs validators or frobnicators that are not part of flux-core."""
    return any(
        has_own_plugins(kind, *(value_at(site.config, "ingest", kind, key) or () for key in ("plugins", "args")))
        for kind in ("validator", "frobnicator")
    )
