"""``--flux-findings`` and its ini setting, which ignore a code or make it an error."""

from __future__ import annotations

import pytest

from pytest_flux.findings.codes import CAUSE, CODES, COVERED_BY_BARE_ERROR, ERROR, NOTICE
from pytest_flux.plugin.settings.given_settings import finding_filters

IGNORE = "ignore"
_DEFAULT = "default"
_ACTIONS = (ERROR, IGNORE, _DEFAULT)


def kinds_of(config: pytest.Config, item: pytest.Item | None = None) -> dict[str, str]:
    """The kind of each code in this run, or IGNORE. Raises UsageError."""
    kinds = {name: code.kind for name, code in CODES.items()}
    for text, _ in finding_filters(config):
        action, colon, name = (part.strip() for part in text.partition(":"))
        if action not in _ACTIONS:
            raise _invalid(text, f"expected ACTION or ACTION:CODE; valid actions: {', '.join(_ACTIONS)}")
        if colon and name not in CODES:
            from pytest_flux.client.hints import nearest

            raise _invalid(text, f"unknown code {name!r}; {nearest(name, CODES)}")
        notices = [each for each, code in CODES.items() if code.kind == NOTICE]
        for each in [name] if colon else COVERED_BY_BARE_ERROR if action == ERROR else notices:
            kinds[each] = CODES[each].kind if action == _DEFAULT else action
    return kinds


def forbids_a_cause(config: pytest.Config, item: pytest.Item | None = None) -> bool:
    """Whether a filter makes a cause an error, so that passing tests must be searched too."""
    return any(kind == ERROR and CODES[name].kind == CAUSE for name, kind in kinds_of(config, item).items())


def _invalid(text: str, reason: str) -> pytest.UsageError:
    return pytest.UsageError(f"--flux-findings, flux_findings: {text!r}: {reason}")
