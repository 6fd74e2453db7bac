"""Copy our sections of failure reports into JUnit files."""

from __future__ import annotations

from collections.abc import Generator

import pytest


class JUnitSections:
    """A plugin that adds our report sections to the test's ``system-out``, where JUnit viewers show them.

    pytest itself writes only captured output there, and only if ``junit_logging`` is set.
    """

    def __init__(self, config: pytest.Config) -> None:
        self._config = config

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> Generator[None, None, None]:
        """Add the sections. With the last report of a test, pytest completes the XML element at the ``yield``."""
        sections = [f"{title}\n{text}" for title, text in report.sections if title.startswith("flux: ")]
        if not sections or not self._config.getoption("xmlpath", None):
            return (yield)

        from xml.etree import ElementTree as ET

        # pytest has no public interface for this. Its fixture record_xml_attribute uses the same names.
        from _pytest.junitxml import bin_xml_escape, xml_key

        xml = self._config.stash.get(xml_key, None)
        if xml is None:
            return (yield)
        element = ET.Element("system-out")
        element.text = bin_xml_escape("\n\n".join(sections) + "\n")
        reporter, count = xml.node_reporter(report), len(xml.node_reporters_ordered)
        if report.when != "teardown":
            reporter.append(element)
        yield
        if report.when == "teardown":
            others = xml.node_reporters_ordered[count:]
            (others or [reporter])[-1].to_xml().append(element)
        return None
