"""The rules about settings that are valid alone, but not together."""

from __future__ import annotations

from collections.abc import Iterator

from pytest_flux.instance.setting_table.generated import SettingsFields
from pytest_flux.launcher.spec import hostnames

Conflict = tuple[set[str], str]
"""The names of all settings that a rule has read, and its error. Another value for one of them may satisfy it."""


def find_conflicts(settings: SettingsFields) -> Iterator[Conflict]:
    """The rules that these settings break. Each value must be valid by itself."""
    size, personality = settings.size, settings.personality
    statedir = settings.statedir and str(settings.statedir)
    exclusive = "these are mutually exclusive"
    if settings.clock is not None and "clock.mode" in settings.attrs:
        yield {"clock", "attrs"}, f"clock={settings.clock!r}, attrs={{'clock.mode': ...}}: {exclusive}"
    if personality == "system":
        yield from _of_system_personality(settings)
    elif settings.start_mode == "leader" and size > 1:
        text = "brokers that bootstrap over PMI must start together; did you mean personality='system'?"
        yield {"start_mode", "personality", "size"}, f"start_mode='leader', personality={personality!r}: {text}"
    if settings.hosts is not None and (count := len(hostnames(settings.hosts))) != size:
        text = f"that is {count} hosts: did you mean size={count}?"
        yield {"hosts", "size"}, f"hosts={settings.hosts!r}, size={size}: {text}"
    if settings.cluster is not None and personality != "full":
        yield {"cluster", "personality"}, f"cluster and personality={personality!r} are mutually exclusive"
    if statedir is not None and "statedir" in settings.attrs:
        yield {"statedir", "attrs"}, f"statedir={statedir!r}, attrs={{'statedir': ...}}: {exclusive}"
    if statedir is not None and settings.recovery:
        fix = f"use recovery={statedir!r} to inspect its state, or statedir= alone to run more jobs"
        yield {"statedir", "recovery"}, f"statedir={statedir!r}, recovery=: {exclusive}; {fix}"


def _of_system_personality(settings: SettingsFields) -> Iterator[Conflict]:
    if settings.hosts is not None:
        yield {"personality", "hosts"}, "hosts=, personality='system': that personality sets its own hostnames"
    if settings.rundir is not None:
        yield {"personality", "rundir"}, "rundir=, personality='system': that personality needs its own rundir"
    if settings.pmi_clique != "single":
        yield {"personality", "pmi_clique"}, "pmi_clique=, personality='system': that personality does not use PMI"
    if settings.recovery and settings.size > 1 and settings.start_mode == "all":
        names = {"personality", "recovery", "size", "start_mode"}
        text = "the recovery of a system instance starts only rank 0; use size=1"
        yield names, f"recovery=, personality='system', size={settings.size}: {text}"
