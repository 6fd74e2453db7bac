"""Submissions through Flux's Python files, which read the process's limits, and end by running our command."""

import json
import os
import resource
import sys

import pytest

import pytest_flux

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("flux_python")]

SUBMITS = """
import flux.job
jobspec = flux.job.JobspecV1.from_submit(["true"], rlimit=["*", "core=unlimited"])
print(jobspec.dumps())
handle = flux.Flux()
assert flux.job.result(handle, flux.job.submit(handle, jobspec)).returncode == 0
"""

RUNS = """
import flux.cli.run, os
command = flux.cli.run.RunCmd("flux run")
script = "until grep -qa 'job.attach' /proc/$0/cmdline && [ ! /proc/$0/exe -ef /bin/sh ]; do sleep .1; done"
script += "; readlink /proc/$0/exe"
command.main(command.get_parser().parse_args(["sh", "-c", script, str(os.getpid())]))
"""


def test_a_jobspec_has_minus_one_for_an_unlimited_resource(engine):
    with pytest_flux.start(broker=engine) as instance:
        done = instance.run([sys.executable, "-c", SUBMITS], check=True)
    limits = json.loads(done.stdout)["attributes"]["system"]["shell"]["options"]["rlimit"]
    soft = resource.getrlimit(resource.RLIMIT_CPU)[0]
    assert (limits["core"], limits["cpu"]) == (-1, -1 if soft == resource.RLIM_INFINITY else soft)


def test_a_command_with_a_plugin_submits_unlimited_resources(tmp_path):
    (tmp_path / "site_plugin.py").write_text("from flux.cli.plugin import CLIPlugin\nclass Site(CLIPlugin): pass\n")
    with pytest_flux.start(broker="embedded") as instance:
        done = instance.run(f"FLUX_CLI_PLUGINPATH={tmp_path} flux run --rlimit=cpu=unlimited echo ran")
    assert (done.returncode, done.stdout) == (0, "ran\n"), done.stderr


@pytest.mark.skipif(not os.path.exists("/proc/self/exe"), reason="needs /proc")
def test_flux_run_attaches_in_our_python(tmp_path):
    (tmp_path / "tool.py").write_text(RUNS)
    with pytest_flux.start(broker="embedded", size=2) as instance:
        job = instance.submit([sys.executable, tmp_path / "tool.py"])
        job.check()
        assert job.output(text=True).stdout == f"{os.path.realpath(sys.executable)}\n"
