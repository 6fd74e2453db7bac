"""Real shells with our BASH_ENV, but without a broker."""

import os
import shutil
import subprocess
from types import SimpleNamespace

import pytest

from pytest_flux.environment.login_shell import keep_directories
from pytest_flux.instance.history.scripts.job_scripts import JobScripts
from pytest_flux.instance.history.scripts.records import Records


@pytest.fixture
def run(tmp_path):
    """Run a script as the task of a job, with a file `lib` beside it. Return its results and its JobScripts."""

    def run(text, lib="", shell="bash", is_watched=True, **variables):
        spools = tmp_path / "the spool's $name"
        shutil.rmtree(spools, ignore_errors=True)
        if is_watched:
            spools.mkdir()
        (tmp_path / "job").write_text(text + "\n")
        (tmp_path / "lib").write_text(lib + "\n")
        environ = {"PATH": os.environ["PATH"], "FLUX_JOB_ID": "ƒ2", "PYTEST_FLUX_SPOOL": str(spools), **variables}
        keep_directories(environ, ["/absent"])
        command = [*shell.split(), "./job"]
        done = subprocess.run(command, env=environ, cwd=tmp_path, input=b"", capture_output=True, timeout=60)
        job = SimpleNamespace(id=1, script=None, command=command, cwd=str(tmp_path), env=environ, _enclosing=None)
        job._directory = str(tmp_path)
        job._current, job._source = (
            lambda: SimpleNamespace(is_instance=False),
            SimpleNamespace(find_sandbox=lambda: None),
        )
        job._partial_result = lambda: SimpleNamespace(succeeded=done.returncode == 0)
        results = done.returncode, done.stdout.decode(), done.stderr.decode(errors="replace")
        return results, JobScripts(job, Records(str(spools)))

    return run
