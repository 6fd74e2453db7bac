"""Our BASH_ENV keeps our commands on PATH, and is otherwise invisible."""

import os
import shlex
import shutil
import subprocess

import pytest

import pytest_flux
from pytest_flux.environment import login_shell

pytestmark = pytest.mark.skipif(not shutil.which("bash"), reason="needs bash")


@pytest.fixture
def bash(tmp_path):
    """Run bash with a profile, and with or without our variables. Return the exit code and both outputs."""
    for name in ("ours", "mine"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "flux").write_text(f"#!/bin/sh\necho {name}\n")
        (tmp_path / name / "flux").chmod(0o755)

    def run(*arguments, profile="", is_ours=True, **variables):
        environ = {"HOME": str(tmp_path), "PATH": f"{tmp_path}/ours:{os.defpath}", **variables}
        if is_ours:
            login_shell.keep_our_flux(environ)
            environ |= login_shell.lmod_hook(["bash", *arguments], str(tmp_path))
        # Undo the machine's own profile.
        (tmp_path / ".bash_profile").write_text(
            f"PATH={os.defpath} BASH_ENV={shlex.quote(environ.get('BASH_ENV', ''))}\n{profile}"
        )
        done = subprocess.run(
            ["bash", *arguments], env=environ, cwd=tmp_path, input="", capture_output=True, text=True
        )
        return done.returncode, done.stdout, done.stderr

    return run


@pytest.mark.parametrize("value", ["~/a b", "$HOME/a b", "${NONE:-$HOME}/a b", '$(echo "a b")', "a b", "flux", ""])
def test_the_users_file_is_found_as_bash_finds_it(bash, tmp_path, value):
    (tmp_path / "a b").write_text("declare X=read\n")
    arguments = "-euac", 'echo "${X-} $- $* ${!_f*}"', "name", "argument"
    assert bash(*arguments, BASH_ENV=value) == bash(*arguments, BASH_ENV=value, is_ours=False)


def test_a_trace_has_none_of_our_lines(bash, tmp_path):
    (tmp_path / "trace").write_text("set -x\n")
    assert bash("-xc", "true") == bash("--noprofile", "-lxc", "true") == (0, "", "+ true\n")
    assert bash("-c", "true", BASH_ENV="trace") == (0, "", "+ true\n")


def test_our_flux_replaces_an_installed_one_but_not_the_tests_own(bash, tmp_path):
    (tmp_path / "flux").symlink_to(shutil.which("bash"))
    assert bash("-lc", "flux")[1] == bash("-lc", "flux", profile="PATH=~:$PATH")[1] == "ours\n"
    assert bash("-lc", "flux", profile="PATH=~/mine:$PATH")[1] == "mine\n"
    assert bash("-c", "PATH=~/mine:$PATH bash --noprofile -lc flux")[1] == "mine\n"


def test_a_profile_that_sets_bash_env(bash, monkeypatch, tmp_path):
    monkeypatch.setattr(login_shell, "_PROFILES", str(tmp_path))
    monkeypatch.setattr(login_shell, "_sets_bash_env", {})
    (tmp_path / "lmod.sh").write_text("export BASH_ENV=~/init PATH=/nowhere\n. ~/init\n")
    (tmp_path / "init").write_text("unalias ml 2>/dev/null; echo init\n")
    assert bash("-lc", "exec flux", profile=". ~/lmod.sh")[:2] == (0, "init\ninit\nours\n")
    assert bash("--noprofile", "-lc", "alias a=b; unalias a; alias") == (0, "", "")
    assert "BASH_FUNC" not in bash("-c", "env")[1]


@pytest.mark.parametrize("options", ["-Eeul", " -l", "-eo pipefail -l", "--norc --login", "+x -l"])
def test_login_shells_with_other_options_are_recognized(monkeypatch, tmp_path, options):
    monkeypatch.setattr(login_shell, "_sets_bash_env", {"lmod.sh": True})
    (tmp_path / "login.sh").write_text(f"#!/usr/bin/env -S bash {options}\n")
    (tmp_path / "plain.sh").write_text("#!/bin/bash -eo pipefail\nbash -c ls -l\n")
    assert login_shell.lmod_hook(["./login.sh"], str(tmp_path))
    assert not login_shell.lmod_hook(["./plain.sh"], str(tmp_path))


def test_a_submitted_login_shell_finds_flux(tmp_path, no_flux_on_path):
    (tmp_path / ".bash_profile").write_text("PATH=/nowhere\n")
    with pytest_flux.start(broker="embedded") as flux:
        job = flux.submit(["bash", "-lc", "flux getattr rank"], env={"HOME": str(tmp_path)})
        assert job.output(text=True).stdout == "0\n"


def test_the_script_of_another_installation_is_not_the_users():
    environ = {"BASH_ENV": "/other/pytest_flux/embedded/libexec/login.bash", "PYTEST_FLUX_BASH_ENV": "/my/login.bash"}
    login_shell.keep_directories(environ, ["/ours"])
    assert (environ["BASH_ENV"], environ["PYTEST_FLUX_BASH_ENV"]) == (login_shell.SCRIPT, "/my/login.bash")
