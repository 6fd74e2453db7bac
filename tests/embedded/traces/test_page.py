"""The page of a replay has its figures, and names from a trace stay text."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.embedded.traces.job import TraceJob
from pytest_flux.embedded.traces.on_instance import Replay, ReplayedJob
from tests.client.report.chromium import open_page, with_script
from tests.client.report.pages import NASTY, data_of, parsed


def test_the_page_of_a_replay(tmp_path: Path) -> None:
    jobs = [TraceJob("late", 5.0, 10.0, 2, 10.0, "eve"), TraceJob("early", 0.0, 10.25, 3, 20.0, "ada")]
    jobs += [TraceJob(name, 0.0, 1.0, 5, 1.0, name) for name in NASTY]
    replay = pytest_flux.replay(jobs, 4)
    replay.write_html(tmp_path / "page.html")
    text = (tmp_path / "page.html").read_text(encoding="utf-8")
    data = data_of(text)
    assert (data["processors"], data["users"]) == (4, ["ada", "eve"])
    columns = ("name", "user", "size", "submit", "start", "end")
    assert list(zip(*[data[name] for name in columns], strict=True)) == [
        ("early", 0, 3, 0, 0, 10.25),
        ("late", 1, 2, 5, 10.25, 20.25),
    ]
    assert data["facts"]["utilisation"] == "62.7%"
    assert data["facts"]["mean wait"] == "3 s"
    assert data["facts"]["rejected jobs"] == str(len(NASTY))
    assert [name for name, _ in data["refused"]] == NASTY
    # Nothing is loaded, and no name has become markup.
    assert parsed(text).loaded == ["data:,"]
    assert "default-src 'none'" in text


DRIVER = """
for (let count = 0; count < 14; count++) document.getElementById("zoom-in").click();
const schedule = document.getElementById("schedule"), box = schedule.getBoundingClientRect();
// The lowest processor is always busy. Below it is the axis.
const spot = {clientX: box.left + box.width / 2, clientY: box.bottom - 20};
schedule.dispatchEvent(new PointerEvent("pointermove", spot));
"""


@pytest.mark.slow
@pytest.mark.tools
def test_a_page_in_a_browser(tmp_path: Path) -> None:
    """The page draws 100,000 jobs and shows a tooltip for the job under the pointer, without console errors."""
    jobs = [
        ReplayedJob(str(number), "eve", 1 + number % 8, 60.0, number * 10.0, number * 10.0 + 5, number * 10.0 + 55)
        for number in range(100_000)
    ]
    Replay(jobs, [], 64).write_html(tmp_path / "page.html")
    shown = open_page(
        with_script(tmp_path / "page.html", DRIVER), tmp_path / "profile", screenshot=Path("replay.png")
    )
    # Chromium also logs errors about its own pages.
    assert [line for line in shown.console if "page.html" in line] == []
    assert "<dt>mean wait</dt><dd>5 s</dd>" in shown.dom
    assert shown.count("<canvas [^>]*data-height") == 3
    assert (
        shown.count(
            r'id="tip"[^>]*>(49|50)\d\d\d: \d processors?, user eve\nsubmitted at 5 d 18:\d\d:\d0, waited 5 s'
        )
        == 1
    )


@pytest.mark.slow
@pytest.mark.tools
def test_the_legend_names_the_largest_users(tmp_path: Path) -> None:
    jobs = [TraceJob(str(size), 0.0, 10.0, size, 10.0, f"<b>{size}") for size in range(1, 13)]
    pytest_flux.replay(jobs, 16).write_html(tmp_path / "page.html")
    shown = open_page(tmp_path / "page.html", tmp_path / "profile", screenshot=Path("legend.png"))
    names = dict(re.findall(r'<i class="swatch" style="([^"]+)"></i>([^<]+)', shown.dom))
    assert list(names.values()) == [*(f"user &lt;b&gt;{size}" for size in range(12, 2, -1)), "other users"]
