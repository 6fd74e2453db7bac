"""Read the options and attributes that a launch passes to its brokers."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from pytest_flux.protocol.options import Option, OptionExit, OptionParser, Options

if TYPE_CHECKING:
    from pytest_flux.launcher.spec import LaunchSpec

_OPTIONS = (
    Option("verbose", "v", "[LEVEL]", optional=True),
    Option("setattr", "S", "ATTR=VAL"),
    Option("config-path", "c", "PATH"),
    Option("conf", argument="VALUE"),
)


def parse_broker_options(spec: LaunchSpec) -> Options | None:
    """Parse ``--broker-opts`` as a broker would. None if they are invalid."""
    try:
        return OptionParser("flux-broker", _OPTIONS, "").parse(spec.broker_opts)
    except OptionExit:
        return None


def parse_attributes(settings: Iterable[str]) -> dict[str, str]:
    """The values of ``ATTR=VAL`` settings, by name. As in a broker, the last setting of an attribute wins."""
    return dict(setting.partition("=")[::2] for setting in settings)


def all_attributes(spec: LaunchSpec) -> dict[str, str]:
    """The attributes of ``--setattr`` and of ``--broker-opts``, if those are valid."""
    settings = list(spec.setattrs)
    if (options := parse_broker_options(spec)) is not None:
        settings += options.all("setattr")
    return parse_attributes(settings)
