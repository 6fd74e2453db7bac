"""The page "Testing a batch script", its example, and what reports say about a script."""

import shutil
import textwrap

import pytest

from tests.plugin.examples import EXAMPLE, ROOT

MISTAKES = {
    "too many GPUs": ("--gpus-per-task=1", "--gpus-per-task=2", "unsatisfiable*8 GPUs"),
    "too many exclusive GPUs": ("--gpus-per-task=1", "--gpus-per-task=2 -x", "unsatisfiable*16 GPUs*8 GPUs"),
    "step too long": ("-n8", "-n8 -t4h", "duration (4h) exceeds remaining instance lifetime"),
    "wrong queue": ("=pbatch", "=batch", "Invalid queue 'batch'"),
    "misspelled option": ("--gpus-per-task", "--gpu-per-task", "unrecognized arguments: --gpu-per-task"),
    "misspelled program": ("./solver", "./sovler", "program('./sovler') (there is a stand-in for './solver')"),
}


@pytest.fixture
def script(pytester):
    shutil.copytree(EXAMPLE, pytester.path, dirs_exist_ok=True)
    return pytester.path / "job.sh"


@pytest.mark.slow
@pytest.mark.needs("bubblewrap")
@pytest.mark.usefixtures("script")
def test_example(run_pytest):
    result = run_pytest()
    result.assert_outcomes(passed=4)
    result.stdout.no_fnmatch_line("=* flux: *")


def test_the_page_shows_the_example():
    page = (ROOT / "docs" / "scripts.rst").read_text("utf-8")
    for name in ("job.sh", "site.toml", "test_job.py"):
        for part in (EXAMPLE / name).read_text("utf-8").split("\n\n\n"):
            assert textwrap.indent(part, "    ") in page


@pytest.mark.slow
@pytest.mark.parametrize("line", ["cd /only-at-the-site", "source /only-at-the-site/env.sh", "ls $NOT_SET/"])
def test_the_fallback_stops_at_what_only_the_site_has(run_pytest, script, line):
    script.write_text(script.read_text().replace("module load rocm", f"{line}\ntouch {script}.continued"))
    result = run_pytest("test_without_sandbox.py")
    result.stdout.fnmatch_lines(["E *JobFailed*"])
    assert not script.with_name("job.sh.continued").exists()


@pytest.mark.slow
@pytest.mark.needs("bubblewrap")
@pytest.mark.parametrize(("right", "wrong", "message"), MISTAKES.values(), ids=MISTAKES)
@pytest.mark.heavy
def test_the_example_names_a_mistake(run_pytest, script, right, wrong, message):
    script.write_text(script.read_text().replace(right, wrong))
    result = run_pytest("test_job.py::test_job")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines([f"E *{message}*"])


@pytest.mark.slow
def test_reports_give_the_cause(run):
    result = run(
        """
        def test_passes(flux_instance):
            flux_instance.program("solver")
            flux_instance.run("flux batch -n1 --wrap 'flux run -N4 solver; true'")
            flux_instance.wait_all()

        def test_fails(flux_instance):
            flux_instance.run("flux submit -q absent true; flux batch -n1 --wrap 'flux run ./app; true'")
            assert len(flux_instance.wait_all()) == 2
        """,
        "--flux-broker=embedded",
    )
    result.stdout.fnmatch_lines(
        [
            "*- flux: observed -*",
            "* `true` was rejected: *'absent'*",
            "* step * (app) failed: *flux_instance.program('./app')",
        ]
    )
    # A step without resources has run no program.
    result.stdout.no_fnmatch_line("*::test_passes*")
    result.stdout.no_fnmatch_line("*misses a stand-in*")


def test_rejections_on_an_instance_of_several_tests(run):
    source = """
        import pytest
        import pytest_flux

        site = pytest_flux.flux_instance(scope="module", broker="embedded")

        @pytest.fixture(scope="module")
        def job(site):
            site.run("flux batch -n1 --wrap 'flux run --wrong true; true'")
            return site.wait_all()[0]

        @pytest.mark.parametrize("queue", ["a", "b"])
        def test(site, job, queue):
            site.run(f"flux submit -q {queue} true")
            [rejection] = site.rejections
            assert repr(queue) in rejection.reason
            with pytest.raises(pytest_flux.JobFailed, match="^.*--wrong"):
                job.check()
        """
    run(source).assert_outcomes(passed=2)
