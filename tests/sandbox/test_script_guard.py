"""A sandboxed test cannot start the user's shell scripts with subprocess."""

import os
import shlex

import pytest

from pytest_flux.sandbox.scripts import find_script

FILES = {
    "project/clean.sh": "#!/bin/sh",
    "project/bin/tool": "#!/usr/bin/env -S bash -e",
    "project/plain": "rm result",
    "project/tool.py": "#!/usr/bin/env python3",
    "project/env/pyvenv.cfg": "",
    "project/env/bin/tool": "#!/bin/sh",
    "mpi/bin/mpicc": "#! /bin/bash",
    "mocks/flux": "#!/bin/sh",
    "elsewhere/job.sh": "#!/bin/bash",
}


@pytest.mark.parametrize(
    ("line", "script"),
    [
        ("./clean.sh", "project/clean.sh"),
        ("tool", "project/bin/tool"),
        ("sh -eu plain", "project/plain"),
        ("bash -euo pipefail -- clean.sh -c", "project/clean.sh"),
        ("env A=1 timeout 5 sh clean.sh", "project/clean.sh"),
        ("../elsewhere/job.sh", "elsewhere/job.sh"),
        ("../mocks/link", "mocks/link"),
        ("sh -c ./clean.sh", None),
        ("bash -n clean.sh", None),
        ("env cat ./clean.sh", None),
        ("./tool.py", None),
        ("env/bin/tool", None),
        ("../mpi/bin/mpicc", None),
        ("flux", None),
        ("sh", None),
        ("missing", None),
    ],
)
def test_the_script_of_a_command(tmp_path, line, script):
    for name, text in FILES.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
        (tmp_path / name).chmod(0o755)
    (tmp_path / "mocks/link").symlink_to(tmp_path / "project/clean.sh")
    project = str(tmp_path / "project")
    search_path = [f"{project}/bin", f"{tmp_path}/mocks", *os.get_exec_path()]
    assert find_script(shlex.split(line), project, search_path, [project]) == (script and str(tmp_path / script))


@pytest.mark.slow
@pytest.mark.needs("bubblewrap")
def test_only_a_sandboxed_test_refuses_scripts(pytester, run_pytest):
    pytester.makefile(".sh", log='#!/bin/sh\necho "$1" >>log\n').chmod(0o755)
    pytester.makepyfile(
        """
        import subprocess, pytest, pytest_flux

        site = pytest_flux.flux_instance(sandbox=True)

        def refused():
            with pytest.raises(PermissionError, match=r"log.sh outside the sandbox.*flux_instance.run"):
                subprocess.run(["./log.sh", "lost"])

        @pytest.fixture(scope="module")
        def build():
            subprocess.run(["./log.sh", "build"])
            yield
            subprocess.run(["./log.sh", "clean"])

        @pytest.fixture
        def narrow():
            refused()
            yield
            refused()

        @pytest.mark.flux(sandbox=True)
        class TestMarked:
            def test_without_instance(self):
                refused()

        def test_fixture(site):
            refused()

        def test_unmarked(flux_instance):
            subprocess.run(["./log.sh", "unmarked"])

        @pytest.mark.flux(sandbox_copy=".")
        def test_marker(build, narrow, flux_instance):
            refused()
            flux_instance.run(["./log.sh", "confined"], check=True)
            subprocess.run("./log.sh shell", shell=True)
            subprocess.run(["flux", "run", "true"], env=flux_instance.env, check=True)
            with pytest_flux.start(sandbox=False) as other:
                other.run(["./log.sh", "other"])
        """
    )
    run_pytest().assert_outcomes(passed=4)
    assert (pytester.path / "log").read_text().split() == ["unmarked", "build", "shell", "other", "clean"]
