"""Check the banks of a site, and report a mistake with its file, line and key."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from pytest_flux.launcher.cluster.mistakes import error_at
from pytest_flux.protocol.banks import BANKS, QUEUES, RECORDS, BankError, decode_accounts
from pytest_flux.protocol.changes import USER_QUOTAS
from pytest_flux.protocol.json_value import value_at
from pytest_flux.protocol.release import FOLLOWED, parse_release
from pytest_flux.protocol.site_model import TABLE

if TYPE_CHECKING:
    from pytest_flux.launcher.cluster.files import Site

_MISSPELLED = {
    "pytest_flux": TABLE,
    "bank": BANKS,
    "Banks": BANKS,
    "bank_queues": QUEUES,
    "bank-queue": QUEUES,
    "banks-queues": QUEUES,
}


def has_only_users(site: Site) -> bool:
    """Whether the files describe banks or a version, but no cluster. The instance then keeps its own nodes."""
    tables = site.config.keys()
    about_users = {*RECORDS, TABLE, "access", "accounting"}
    return bool(tables & {BANKS, TABLE, "accounting"}) and tables <= about_users and site.resource_set is None


def missing_banks(site: Site, conf: tuple[str, ...]) -> tuple[str, ...]:
    """A note if the site uses flux-accounting, and neither its files nor the settings ``conf`` have banks."""
    has_banks = BANKS in site.config or any(BANKS in setting for setting in conf)
    if has_banks or "mf_priority.so" not in str(site.config.get("job-manager")):
        return ()
    return ("the site loads mf_priority.so, but its files have no banks, so every bank is accepted",)


def unknown_quotas(site: Site) -> tuple[str, ...]:
    """A note for each table of quotas that has no effect."""
    quotas = value_at(site.config, "accounting", "quotas")
    version = value_at(site.config, TABLE, "flux-version") or FOLLOWED
    if quotas and not USER_QUOTAS.is_in(parse_release(version)):
        return (f"accounting.quotas has no effect before flux-core {USER_QUOTAS.since}, and the site has {version}",)
    names = quotas if isinstance(quotas, dict) else ()
    return tuple(f"accounting.quotas.{name[:80]} is not modelled" for name in names if name != "user")


def with_banks(site: Site, config: dict[str, Any]) -> dict[str, Any]:
    """Check and complete the banks in ``config``, which was derived from ``site``. Raises LaunchError."""
    for wrong, right in _MISSPELLED.items():
        if wrong in config:
            raise error_at(site, (wrong,), f"unknown table: did you mean {right!r}?")
    try:
        # An empty table is a mistake too, but ``config`` lacks those.
        if decode_accounts(site.config) is None:
            return config
    except BankError as error:
        raise error_at(site, error.key, error.problem) from None
    queues = config["queues"] if isinstance(config.get("queues"), dict) else {}
    limits = config.get(QUEUES, {})
    # flux-accounting's own list may name queues of other clusters, and is complete.
    listed = {name for document in site.documents if document.is_rows for name in document.value.get(QUEUES, ())}
    for name in limits:
        if queues and name not in queues and name not in listed:
            raise error_at(site, (QUEUES, name), f"the site has no such queue; its queues: {', '.join(queues)}")
    for name, bank in config[BANKS].items():
        key = (BANKS, name, "queues")
        # A captured bank, whose queues are one string, may name queues of other clusters too.
        written = bank["queues"] if queues and isinstance(bank.get("queues"), list) else []
        if unknown := [queue for queue in written if queue not in queues]:
            raise error_at(site, key, f"the site has no queue {unknown[0]!r}; its queues: {', '.join(queues)}")
    if not listed:
        return config
    return {**config, QUEUES: limits | {name: {"known": False} for name in queues if name not in limits}}
