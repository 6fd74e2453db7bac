"""What sites set in the environment of an instance: submission plugins, and the topology of another machine."""

from __future__ import annotations

import json
import os
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux import FluxError, FluxInstance
from tests.parity.instances import Engine

PLUGIN = """
from flux.cli.plugin import CLIPlugin

class Cooling(CLIPlugin):
    def __init__(self, prog, prefix="acme"):
        super().__init__(prog, prefix=prefix)
        self.add_option("--cooling", choices=["air", "water"], help="air or water")

    def preinit(self, args):
        if args.cooling == "water":
            args.job_name = "wet"

    def modify_jobspec(self, args, jobspec):
        if args.cooling:
            jobspec.setattr("system.cooling", args.cooling)

    def validate(self, jobspec):
        if jobspec.attributes["system"].get("bank") == "closed":
            raise ValueError("that bank is closed")
"""


def topology(cpus: list[int]) -> str:
    """hwloc XML with one core for each of the CPUs."""

    def sets(mask: int) -> str:
        text = ",".join(f"{mask >> shift & 0xFFFFFFFF:#010x}" for shift in range(max(cpus) // 32 * 32, -1, -32))
        return f'cpuset="{text}" complete_cpuset="{text}" nodeset="0x1" complete_nodeset="0x1"'

    every = sets(sum(1 << cpu for cpu in cpus))
    cores = "".join(
        f'<object type="Core" os_index="{cpu}" {sets(1 << cpu)}><object type="PU" os_index="{cpu}" {sets(1 << cpu)}/>'
        "</object>"
        for cpu in cpus
    )
    return (
        f'<?xml version="1.0" encoding="UTF-8"?>\n<topology version="2.0">\n<object type="Machine" os_index="0" '
        f'{every}><info name="HostName" value="far"/><object type="NUMANode" os_index="0" {every}/>{cores}</object>'
        "\n</topology>\n"
    )


@pytest.fixture(autouse=True)
def _engine_on_path(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", engine.environ()["PATH"])


@pytest.fixture
def plugin(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, flux_python: str) -> None:
    (tmp_path / "cooling.py").write_text(PLUGIN)
    monkeypatch.setenv("FLUX_CLI_PLUGINPATH", str(tmp_path))


@pytest.fixture
def site(engine: Engine, plugin: None) -> Iterator[FluxInstance]:
    with pytest_flux.start(broker=engine.name) as started:
        yield started


def flux(instance: FluxInstance, command: str) -> str:
    return instance.run(f"flux {command}", check=True, text=True).stdout


@pytest.mark.slow
def test_plugin_option_in_a_batch_script(site: FluxInstance, tmp_path: Path) -> None:
    (tmp_path / "job.sh").write_text("#!/bin/sh\n#flux: -N1\n#flux: --acme-cooling=water\ntrue\n")
    system = json.loads(flux(site, f"batch --dry-run {tmp_path}/job.sh"))["attributes"]["system"]
    assert (system["cooling"], system["job"]["name"]) == ("water", "wet")


@pytest.mark.slow
def test_a_job_keeps_the_subcommands_of_the_user(site: FluxInstance, tmp_path: Path) -> None:
    command = f"FLUX_EXEC_PATH=$FLUX_EXEC_PATH:{shlex.quote(str(tmp_path))} flux submit --dry-run true"
    jobspec = json.loads(site.run(["sh", "-c", command], check=True).stdout)
    assert str(tmp_path) in jobspec["attributes"]["system"]["environment"]["FLUX_EXEC_PATH"].split(":")


@pytest.mark.slow
def test_plugin_option_of_a_job_that_runs(site: FluxInstance) -> None:
    jobspec = json.loads(flux(site, "run --acme-cooling=air sh -c 'flux job info $FLUX_JOB_ID jobspec'"))
    assert jobspec["attributes"]["system"]["cooling"] == "air"
    rejected = site.run("flux submit --acme-cooling=oil true", text=True)
    assert (rejected.returncode, "oil" in rejected.stderr) == (2, True)


@pytest.mark.slow
def test_plugin_validates_jobs_from_any_client(site: FluxInstance) -> None:
    with pytest.raises(FluxError, match="that bank is closed"):
        site.submit(["true"], bank="closed")


@pytest.mark.slow
@pytest.mark.parametrize("engine", [Engine("embedded", os.defpath)], ids=["embedded"])
def test_mock_jobs_and_the_clock_work_with_plugins(plugin: None) -> None:
    with pytest_flux.start(broker="embedded", clock="manual") as instance:
        job = instance.job(flux(instance, "submit --acme-cooling=air --begin-time=+2d --mock=1h,status=3").strip())
        instance.clock.advance("49h")
        assert job.returncode == 3


def test_topology_of_another_machine(engine: Engine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "node.xml").write_text(topology(list(range(23))))
    monkeypatch.setenv("FLUX_HWLOC_XMLFILE", str(tmp_path / "node.xml"))
    monkeypatch.setenv("FLUX_HWLOC_XMLFILE_NOT_THISSYSTEM", "1")
    with pytest_flux.start(broker=engine.name) as instance:
        assert flux(instance, "resource list -s all -no '{ncores} {nodelist}'") == "23 far\n"
        assert instance.submit(["true"], cores_per_task=23).output(text=True).stderr == ""


@pytest.mark.skipif(not hasattr(os, "sched_getaffinity"), reason="needs CPU affinity")
def test_topology_of_this_machine(engine: Engine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    usable = os.sched_getaffinity(0)
    (tmp_path / "node.xml").write_text(topology([min(usable), max(usable) + 1, max(usable) + 2]))
    monkeypatch.setenv("FLUX_HWLOC_XMLFILE", str(tmp_path / "node.xml"))
    monkeypatch.delenv("FLUX_HWLOC_XMLFILE_NOT_THISSYSTEM", raising=False)
    with pytest_flux.start(broker=engine.name) as instance:
        assert flux(instance, "resource list -s all -no {ncores}") == "1\n"


@pytest.mark.slow
def test_status_lists_hosts_by_rank_unless_lines_are_merged(engine: Engine) -> None:
    conf = {"resource": {"noverify": True, "config": [{"hosts": "mgr,c[1-2]", "cores": "0"}]}}
    with pytest_flux.start(hosts="mgr,c[1-2]", broker=engine.name, conf=conf) as instance:
        assert flux(instance, "resource status -no '{state} {nodelist}'") == "avail mgr,c[1-2]\n"
        assert flux(instance, "resource status -no {nodelist}") == "c[1-2],mgr\n"


def test_job_submit_of_a_file_that_is_not_json(engine: Engine, tmp_path: Path) -> None:
    (tmp_path / "job.yaml").write_text("version: 1\n")
    with pytest_flux.start(broker=engine.name) as instance:
        done = instance.run(f"flux job submit {tmp_path}/job.yaml", text=True)
    assert done.returncode == 1
    assert done.stderr.startswith("flux-job: jobspec: invalid JSON")
    assert done.stderr.count("\n") == 1
