"""The command lines and behaviour of the flux-core release that a site declares (``pytest-flux.flux-version``).

``tests/embedded/pedantic/test_site_version.py`` compares this module with flux-core's tags, from 0.69 on.
"""

from __future__ import annotations

import errno
from collections.abc import Iterable

from pytest_flux.embedded import pedantic
from pytest_flux.environment import site_environ
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.release import parse_release

PROGRAMS = ("flux alloc", "flux batch", "flux bulksubmit", "flux run", "flux submit", "flux-jobs")

ADDED = {
    "--dependency=afterexcept": "0.71",
    "--add-brokers": "0.75",
    "--dependency=singleton": "0.75",
    "--width": "0.79",
    "--list-plugins": "0.84",
    "--dependency=afterstart": "0.85",
    "--resources-json": "0.85",
    "--resources-shape": "0.85",
    "--broker-opt": "0.87",
    "--dry": "0.87",
    "--require": "0.87",
    "{t_priority}": "0.87",
    "{t_sched}": "0.87",
}
"""The first release with each option, dependency scheme and format field of the PROGRAMS. None has been removed."""

FIRST_WITHOUT_ABBREVIATIONS = "0.87"


def predates(release: str) -> bool:
    """Whether the site's release is older than ``release``."""
    return parse_release(site_environ.version()) < parse_release(release)


def accepts_abbreviations() -> bool:
    """Whether the site's Python commands accept a unique prefix of a long option."""
    return predates(FIRST_WITHOUT_ABBREVIATIONS)


def buffers_input() -> bool:
    """Whether the site's `flux job attach` holds back complete lines from a pipe."""
    return not predates("0.87")


def lacks(feature: str) -> bool:
    """Whether the site's release is too old for a feature, written as in ADDED."""
    return feature in ADDED and predates(ADDED[feature])


def check_features(features: Iterable[str]) -> None:
    """Raise FluxError if the site's release lacks one of the features."""
    for feature in features:
        if lacks(feature):
            text = f"{feature} needs flux-core {ADDED[feature]}, but the site has {site_environ.version()}"
            raise FluxError(errno.EINVAL, text)


def report_ambiguous_argument(word: str) -> None:
    """Report an argument of a job's command that is also an ambiguous abbreviation of the submission options."""
    # Pedantic mode does not fail, because argparse ignores such a word if the site has a recent Python.
    pedantic.mention("arguments that resemble options", word=word, version=site_environ.version())
