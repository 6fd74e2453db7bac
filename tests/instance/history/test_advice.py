"""check() blames the time limit and the shell that are responsible."""

import os

import pytest

import pytest_flux
from pytest_flux import JobFailed

pytestmark = pytest.mark.slow


def problems_of(site, script, *options):
    site.run(["flux", "batch", "-n1", *options], input=script, check=True)
    with pytest.raises(JobFailed) as caught:
        site.wait_all()[-1].check()
    return [str(each) for each in caught.value._findings]


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest_flux.start(broker="embedded", clock="manual", cores=1, scheduler="fluxion") as flux:
        yield flux


def test_a_step_that_its_allocation_has_cut_off(site):
    site.program("solver", takes="9h")
    script = "#!/bin/sh\nflux submit -t2h solver\nflux submit -t150m solver\nflux queue drain\n"
    own, cut_off, *_ = (each for each in problems_of(site, script, "-t3h") if each.startswith("step"))
    assert own.endswith("(solver) exceeded its time limit of 2:00:00")
    assert cut_off.endswith("(solver) exceeded its time limit, which was only the 1:00:00 left in its allocation")
    for pattern in (r"\(solver\) exceeded", "exceeded its time limit of", "of 2:[03]0:00$"):
        site.jobs[0].check(ignore=[pattern, "^job "])
    with pytest.raises(JobFailed, match="left in its allocation"):
        site.jobs[0].check(ignore=["job .* exceeded", "of 2:00:00"])


@pytest.mark.skipif(os.path.basename(os.path.realpath("/bin/sh")) != "dash", reason="sh is not dash")
@pytest.mark.parametrize(
    ("shell", "line", "is_named"),
    [
        ("sh", "source /dev/null", True),
        ("sh", "echo ${PWD:1}", True),
        ("sh", "set -o pipefail", True),
        ("sh", "absent", False),
        ("dash", "source /dev/null", False),
    ],
)
def test_sh_is_bash_at_most_sites(site, shell, line, is_named):
    assert ("sh is bash at most sites" in problems_of(site, f"#!/bin/{shell}\n{line}\n")[0]) == is_named


@pytest.mark.parametrize("line", ["/opt/absent/bin/flux run true", "./flux run true", "flux run bin/flux"])
def test_flux_gets_no_stand_in(site, line):
    assert "program(" not in str(problems_of(site, f"#!/bin/bash\n{line}\n"))


def test_a_relative_path_of_flux_is_a_missing_program(site):
    site.run("flux submit bin/flux", check=True)
    with pytest.raises(JobFailed) as caught:
        site.wait_all()[-1].check()
    assert [each.code for each in caught.value._findings] == ["missing-program"]
