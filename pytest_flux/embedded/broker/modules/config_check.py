"""Check the configuration tables that modules read."""

from __future__ import annotations

from collections.abc import Callable

from pytest_flux.embedded.broker.core.config import Config, ConfigError
from pytest_flux.embedded.broker.resource.config import check_config, check_exclude, decode_config
from pytest_flux.embedded.broker.resource.membership import with_membership
from pytest_flux.environment import site_environ
from pytest_flux.protocol.config_tables import CHECKS
from pytest_flux.protocol.errors import ProtocolError
from pytest_flux.protocol.jobtap import Jobtap


class TableError(ConfigError):
    """``module`` refuses a table. The text of the error is the reason."""

    def __init__(self, module: str, reason: str) -> None:
        super().__init__(reason)
        self.module = module


def check_tables(config: Config, wanted: Callable[[str], bool] = lambda _: True) -> None:
    """Check the tables of the ``wanted`` modules, by default of all. Raises TableError, in flux-core's words."""
    for name, check in {**CHECKS, "resource": check_config}.items():
        if wanted(name):
            _check(name, lambda: check(config))  # noqa: B023 - called at once


def check_start(config: Config, size: int, *, is_new: bool = True, is_recovery: bool = False) -> None:
    """Check all configuration that an instance with ``size`` brokers reads at its start. Raises TableError.

    ``is_new`` says that neither an earlier run nor an enclosing instance determines the resources. As in flux-core,
    ``[fake-resources]``, plugins and excluded ranks are checked only in that case, because they are not used
    otherwise. A recovery tolerates queues with unknown hosts.
    """
    check_tables(config)
    _check("resource", lambda: _check_nodes(config, size, is_new=is_new, is_recovery=is_recovery))
    _check("job-manager", lambda: Jobtap().configure(config))


def _check_nodes(config: Config, size: int, *, is_new: bool, is_recovery: bool) -> None:
    decoded = decode_config(config, site_environ.release())
    check_exclude(decoded, size, is_new=is_new)
    if decoded.resources is not None and not is_recovery:
        with_membership(decoded.resources, config)


def _check(module: str, check: Callable[[], None]) -> None:
    try:
        check()
    except ProtocolError as error:
        raise TableError(module, str(error)) from None
