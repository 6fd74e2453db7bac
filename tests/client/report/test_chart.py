"""The chart, legends and table of jobs, as a browser shows them."""

from __future__ import annotations

import json
import math
import re

import pytest

from tests.client.report.chromium import open_page, with_script

SOURCE = """
    import pytest
    from pytest_flux.faults import drain

    @pytest.mark.flux(broker="embedded", clock="manual", conf={"fake-resources": {"nnodes": 2000}})
    def test(flux_instance):
        flux_instance.faults.add(drain(rank=0, at="1h"))
        flux_instance.submit_mock("210m", nodes=1500, exclusive=True)
        flux_instance.submit_mock("9h", nodes=2, exclusive=True, time_limit=15000)
        flux_instance.run("flux submit --setattr=exec.test.run_duration=1m solver '<b>a b</b>'", check=True)
        flux_instance.wait_all()
"""
REPORT = """
    const texts = selector => [...document.querySelectorAll(selector)].map(element => element.textContent);
    const fill = selector => getComputedStyle(document.querySelector(selector)).fill;
    console.log(JSON.stringify({
      rows: texts("#timeline text.faint"), axis: texts("#timeline .axis text"), cells: texts("#job-table td"),
      legend: texts("#legend span"), depth: texts("#depth-legend span"),
      faults: texts(".fault-label"), outline: getComputedStyle(document.querySelector("#timeline .k-timeout")).stroke,
      facts: Object.fromEntries(texts("#facts dt").map((name, index) => [name, texts("#facts dd")[index]])),
      colours: [fill("#timeline .k-timeout"), fill("#legend .k-timeout")],
      pending: fill("#depth .waiting"), running: fill("#depth .running"),
    }));
"""


@pytest.mark.slow
@pytest.mark.tools
def test_a_large_fake_cluster(pytester, run_pytest, tmp_path):
    pytester.makepyfile(test_it=SOURCE)
    run_pytest("--flux-report=report.html").assert_outcomes(passed=1)
    [line] = open_page(with_script(pytester.path / "report.html", REPORT), tmp_path / "profile").console
    shown = json.loads(re.search(r"\{.*\}", line)[0])
    assert shown["rows"] == ["fake[0-1499]", "fake[1500-1501]", "fake1502", "fake[1503-1999]"]
    assert shown["faults"] == ['drain(rank=0, at="1h")']
    assert shown["facts"]["nodes"] == "2000 (fake[0-1999])"
    assert "size" not in shown["facts"]
    assert "fake[1500-1501]" in shown["cells"]
    assert shown["outline"] != shown["colours"][0]
    assert {"1 h", "1 h 30 min"} <= set(shown["axis"])
    assert {"3 h 30 min", "4 h 10 min", "solver '<b>a b</b>'"} <= set(shown["cells"])
    assert {"completed", "timeout", "fault"} <= set(shown["legend"])
    assert shown["depth"] == ["pending", "running"]
    pending, running = ([int(part) for part in re.findall(r"\d+", shown[name])] for name in ("pending", "running"))
    assert math.dist(pending, running) > 150
    assert shown["colours"][0] == shown["colours"][1]
