"""Explain ``cores`` and ``gpus`` in ``[[resource.config]]``, which are sets of ids but look like counts."""

from __future__ import annotations

from pytest_flux.embedded.broker.resource.config import configured_resources
from pytest_flux.launcher.cluster.files import Site
from pytest_flux.launcher.cluster.mistakes import error_at, resource_entries

_NOUNS = {"cores": "core", "gpus": "GPU"}


def check_counts(site: Site) -> None:
    """Raise LaunchError for a value that is not a string. Flux's own message names no key, and suggests quotes."""
    for index, entry in enumerate(resource_entries(site.config)):
        for key in _NOUNS:
            if isinstance(entry, dict) and not isinstance(entry.get(key, ""), str):
                text = f"expected a string of ids, got {entry[key]!r}: {_suggest(key, entry[key])}"
                raise error_at(site, ("resource", "config", index, key), text)


def find_single_ids(site: Site) -> tuple[str, ...]:
    """A note for each value such as ``cores = "96"`` that leaves its nodes with one core. The site is valid."""
    entries = resource_entries(site.config)
    if not entries or site.resource_set is not None:
        return ()
    notes = []
    for key, noun in _NOUNS.items():
        values = dict.fromkeys(entry.get(key, "") for entry in entries)
        # As an id and as a count, "1" has the same effect.
        for value in (each for each in values if each.isdecimal() and int(each) > 1):
            # Other entries may add further ids to the same nodes.
            if any(getattr(group, key) == 1 << int(value) for group in configured_resources(entries).groups):
                fact = f'{site.name}: {key} = "{value}" is one {noun}, whose id is {value}'
                notes.append(f"{fact}; {_suggest(key, int(value))}")
    return tuple(notes)


def _suggest(key: str, count: object) -> str:
    noun = _NOUNS[key]
    if type(count) is not int or count < 0:
        count = 4
    if count == 0:
        return f"for no {noun}s, leave out the key"
    if count == 1:
        return f'for 1 {noun}, write {key} = "0"'
    return f'for {count} {noun}s, write {key} = "0-{count - 1}"'
