"""Copy our sections of failure reports into JUnit files."""

from __future__ import annotations

from collections.abc import Generator

import pytest

from pytest_flux.plugin import activation


def pytest_configure(config: pytest.Config) -> None:
    """Register the plugin."""
    activation.register(config, JUnitSections(config))


class JUnitSections:
    """A plugin that adds our report sections to the test's ``system-out``, where JUnit viewers show them.

    pytest itself writes only captured output there, and only if ``junit_logging`` is set.
    """

    def __init__(self, config: pytest.Config) -> None:
        self._config = config

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> Generator[None]:
        """Add the sections. With the last report of a test, pytest completes the XML element at the ``yield``."""
        sections = [f"{title}\n{text}" for title, text in report.sections if title.startswith("flux: ")]
        if not sections:
            return (yield)

        from pytest_flux.plugin.session import pytest_private

        with pytest_private.adding_junit_output(self._config, report, "\n\n".join(sections) + "\n"):
            return (yield)
