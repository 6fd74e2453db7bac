"""What a test does to its newer instance must not hide that it reads the jobs of the wrong one."""

import pytest

pytestmark = pytest.mark.slow

SOURCE = """
import subprocess

def test_it(flux_instance):
    other = flux_instance(size=2)
    subprocess.run(["flux", "submit", "--wait", "false"])
    {use}
    assert all(job.status == "COMPLETED" for job in flux_instance.jobs)
"""


@pytest.mark.parametrize(
    "use", ["other.kill()", "other.run('flux getattr size')", "other.run(['flux', 'resource', 'list'])"]
)
def test_the_jobs_are_still_unread(run, use):
    result = run(SOURCE.format(use=use))
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*[[]unread-jobs] is an error*"])


@pytest.mark.parametrize(
    "use", ["assert other.jobs; other.kill()", "other.run('flux uptime; flux dmesg', shell=True)"]
)
def test_the_jobs_may_have_been_read(run, use):
    run(SOURCE.format(use=use)).assert_outcomes(passed=1)


REJECTED = """
import subprocess

def test_it(flux_instance):
    other = flux_instance(size=2)
    assert subprocess.run(["flux", "submit", "--queue=typo", "true"]).returncode == 1
    {use}
    assert not flux_instance.{member}
"""


@pytest.mark.parametrize("use", ["other.getattr('size')", "other.stop()", "other.kill()"])
def test_the_rejections_are_unread(run, use):
    result = run(REJECTED.format(use=use, member="rejections"))
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*reads only the rejections of an earlier one*"])


@pytest.mark.parametrize(("use", "member"), [("assert other.rejections", "rejections"), ("other.stop()", "jobs")])
def test_a_rejection_that_no_assertion_misses(run, use, member):
    run(REJECTED.format(use=use, member=member)).assert_outcomes(passed=1)
