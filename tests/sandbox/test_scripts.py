"""The site's programs in a sandbox, and what check() says about scripts there."""

import os
import shutil
import sys

import pytest

import pytest_flux
from pytest_flux import FluxError, JobFailed

pytestmark = pytest.mark.needs("bubblewrap")

TOOL = "/bin/only-at-the-site"


@pytest.fixture
def site():
    with pytest_flux.start(broker="embedded", sandbox="/p") as instance:
        yield instance


def run_script(site, text, shell="bash"):
    site.run("flux batch -n1", input=f"#!/bin/{shell}\n{text}\n", cwd="/p", check=True)
    return site.wait_all()[-1]


def test_system_programs_can_be_added_and_replaced():
    with pytest_flux.start(
        broker="embedded", sandbox=("/p", "/bin", "/usr/bin", "/usr/team"), clock="manual"
    ) as site:
        site.program(TOOL, stdout="added\n", takes="1h")
        site.program("/usr/bin/id", stdout="replaced\n")
        with pytest.raises(ValueError, match="leads to the real"):
            site.path("/bin/sh")
        sh = site.path("/bin") / "sh"
        assert not sh.exists()
        sh.unlink()
        sh.symlink_to("bash")
        text = f"{TOOL} | cat; sleep 3600; /usr/bin/id; [[ -w /bin || -w /bin/cat ]] || flux run echo protected"
        job = run_script(site, text, "sh")
        job.check()
        assert job.output(text=True, files=True).stdout.split() == ["added", "replaced", "protected"]
        assert not os.path.lexists(TOOL)


@pytest.mark.slow
@pytest.mark.parametrize("python", ["python", "no shebang"])
def test_shells_run_and_source_a_stand_in(site, python, tmp_path, monkeypatch):
    path = "/p/it's 100% \\N \u00e9.sh"
    (tmp_path / python).symlink_to(os.path.realpath(sys.executable))
    with monkeypatch.context() as patch:
        patch.setattr(sys, "executable", str(tmp_path / python))
        script = site.program(path, status=3)
    for shell in filter(shutil.which, ["sh", "bash", "zsh"]):
        text = f'"$0" "$@"; echo $?; {shell} "$0" "$@"; echo $?; . "$0"; echo $?'
        done = site.run([shell, "-c", text, path, f"from {shell}"])
        assert (done.stdout, done.stderr) == ("3\n" * 3, "")
        assert [call.argv for call in script.calls].count([path, f"from {shell}"]) == 3


@pytest.mark.slow
def test_a_directory_gets_no_stand_in(site):
    with pytest.raises(ValueError, match="this is a directory in the sandbox"):
        site.program("/p")


@pytest.mark.slow
def test_only_paths_outside_need_another_directory(site):
    with pytest.raises(JobFailed) as caught:
        run_script(
            site, f"cd /p/typo; ln -s loop loop; cd /p/loop; /p/app; ./app; cd /absent/x; {TOOL}; true"
        ).check()
    typo, loop, absolute, relative, outside, tool = (each.remedy for each in caught.value._findings)
    assert typo == loop == ""
    assert absolute == relative
    assert absolute.startswith("if the site has this file")
    assert "needs a directory in sandbox=" in outside
    assert tool.endswith("if sandbox= names '/bin'")


@pytest.mark.slow
def test_missing_command_in_a_sourced_file(site):
    site.path("/p/env.sh").write_text("absent load")
    with pytest.raises(JobFailed, match=r"call flux_instance.program\('absent'\)"):
        run_script(site, ". /p/env.sh", "sh").check()


@pytest.mark.slow
def test_script_that_empties_the_run_directory(site):
    job = run_script(site, f"flux run --wrong true; rm -rf '{site.rundir}'; true")
    for look in (job.check, lambda: job.jobs, lambda: site.rejections):
        with pytest.raises(FluxError, match="a line that deletes too much"):
            look()
