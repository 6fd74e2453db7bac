"""Findings about the `flux` commands and requests that have failed, and whose errors the tested code has hidden."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from traceback import format_exception_only, walk_tb
from typing import TYPE_CHECKING

import pytest

from pytest_flux.environment.bindings_choice import loaded_c_version
from pytest_flux.environment.login_node import instance_uri
from pytest_flux.findings import Finding, failed_calls
from pytest_flux.findings.codes import OF_CALLS
from pytest_flux.findings.failed_calls import C_BINDINGS, COMMAND, REQUEST, FailedCall
from pytest_flux.findings.text import is_notice
from pytest_flux.plugin.features.causes.unknown import Unknown, resolve
from pytest_flux.plugin.instances import used_instances
from pytest_flux.plugin.settings import resolve_settings
from pytest_flux.protocol.fluid import f58
from pytest_flux.system.unpatched import os

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance
    from pytest_flux.plugin.verdict.phase import Phase

HINT = "real brokers do not record failed `flux` commands and requests; --flux-broker=embedded would list them here"

_COMPARED = 150
"""Only the start of a message is compared, because other findings shorten it."""
_HINTED_TEST = pytest.StashKey[pytest.Item]()


def find(
    instances: Mapping[FluxInstance, str], error: BaseException | None, found: Sequence[Finding]
) -> Iterator[Finding]:
    """The failed calls of the test, except those that its ``error`` or the ``found`` findings show."""
    printed = _printed(error)
    texts = [each.fact for each in found] + [line for each in printed for line in format_exception_only(each)]
    places = {f"{frame.f_code.co_filename}:{line}" for each in printed for frame, line in walk_tb(each.__traceback__)}
    names = {each.lifecycle.findings.failed_calls: name for each, name in instances.items() if len(instances) > 1}
    for table, call in failed_calls.read_all():
        if call.code == C_BINDINGS:
            continue
        is_one_error = call.name and not call.has_other_ids
        if not (is_one_error and (call.caller in places or any(map(_pattern_of(call).search, texts)))):
            yield _finding_of(call, names.get(table, ""))


def add_to_passed_test(phase: Phase, instances: Mapping[FluxInstance, str], errors: frozenset[str]) -> None:
    """Add the failed calls in a test's instances, and a notice if a code in ``errors`` has no complete record."""
    calls = failed_calls.read_all()
    unknown: list[Unknown] = []
    for instance, name in instances.items():
        table = instance.lifecycle.findings.failed_calls
        own = [call for each, call in calls if each is table]
        for call in own:
            if call.code == C_BINDINGS:
                continue
            finding = _finding_of(call, name if len(instances) > 1 else "")
            # A correct tool loses its connection in an outage, or by chance when its batch job ends.
            if call.code in errors and not call.is_disconnected:
                phase.findings.append(finding)
            else:
                phase.hidden_errors.append(finding)
        if instance.lifecycle.engine() != "embedded":
            reason = "only embedded instances that were started for tests record failed commands and requests"
            reason += '; use broker="embedded"'
            unknown.append(Unknown(OF_CALLS, reason))
        elif table.is_lost:
            unknown.append(Unknown(OF_CALLS, "the record of failed commands and requests could not be read"))
        elif any(call.code == C_BINDINGS for call in own) or (REQUEST in errors and loaded_c_version()):
            unknown.append(Unknown(frozenset({REQUEST}), "the C bindings of an installed Flux record no requests"))
    phase.findings += resolve(unknown, errors)


def _finding_of(call: FailedCall, instance: str) -> Finding:
    fact = "".join(each if each.isprintable() else repr(each)[1:-1] for each in _describe(call))
    if call.has_other_ids:
        fact += " (the job id varies)"
    # Correct tools probe and retry, so a failed call is never proof of a cause.
    return Finding(call.code, fact, "", call.job, call.when, is_guess=True, instance=instance)


def _printed(error: BaseException | None) -> list[BaseException]:
    """The exceptions that pytest prints. ``raise ... from None`` hides the earlier ones."""
    chain: list[BaseException] = []
    # The user's exceptions may define __eq__.
    while error is not None and all(error is not each for each in chain):
        chain.append(error)
        error = error.__cause__ if error.__suppress_context__ else error.__context__
    return chain


def _pattern_of(call: FailedCall) -> re.Pattern[str]:
    if call.code != COMMAND and call.message == os.strerror(call.status):
        # The error about a missing file has the same words, followed by the file's name.
        return re.compile(re.escape(f"[Errno {call.status}] {call.message}") + "(?!: )")
    return re.compile(re.escape(call.message[:_COMPARED]))


def _describe(call: FailedCall) -> str:
    if not call.name:
        return f"{call.repeats} more {'commands' if call.code == COMMAND else 'requests'} failed, and were not kept"
    where = "" if call.job is None else f" in job {f58(call.job)}"
    times = "" if call.repeats == 1 else f" {call.repeats} times"
    if call.code == COMMAND:
        return f"`{call.name}`{where} failed{times} with exit code {call.status}: {call.message}"
    return f"{call.name} at {call.caller}{where} failed{times}: [Errno {call.status}] {call.message}"


def needs_hint(phase: Phase) -> bool:
    """Whether a failure may be due to errors that only the embedded broker would show. A run says so once."""
    item = phase.item
    if (
        not phase.failed
        or _is_explained(phase)
        or not any(_hides_errors(pooled, item) for pooled in used_instances.held_by(item))
    ):
        return False
    return item.config.stash.setdefault(_HINTED_TEST, item) is item


def _is_explained(phase: Phase) -> bool:
    if phase.error is None and not phase.interruption:
        # A finding or a feature has failed the test.
        return True
    for error in _printed(phase.error):
        modules = [str(frame.f_globals.get("__name__")) for frame, _ in walk_tb(error.__traceback__)]
        if isinstance(error, OSError) and any(name.startswith("flux.") for name in modules):
            return True
    causes = [each for each in (*phase.findings, *phase.listed) if not is_notice(each)]
    return any(each.is_blamed or not each.is_guess or each.code == "program-failed" for each in causes)


def _hides_errors(pooled: PooledInstance, item: pytest.Item) -> bool:
    """Whether the test has given real brokers to other code, and the option would replace them."""
    instance = pooled.instance
    if not instance.is_running or instance.lifecycle.engine() in (None, "embedded"):
        return False
    if not (instance.lifecycle.findings.failed_calls.has_clients or instance_uri(os.environ) == instance.uri):
        return False
    if "broker" in resolve_settings.marked(item) or "broker" in (pooled.keywords or {}):
        return False
    return instance.settings.broker == resolve_settings.of_run(item.config).broker
