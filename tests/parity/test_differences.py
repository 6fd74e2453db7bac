"""Each difference that costs tests of flux-core's own suite is still one, and so are others that have a check here.

If a test fails because it is not, the entry in ``differences.py`` goes, or names fewer tests.
"""

from __future__ import annotations

import errno
import json
import os
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psutil
import pytest

import pytest_flux
from pytest_flux import flux_instance
from pytest_flux.client.jobspec import from_command, set_option
from pytest_flux.embedded.broker.resource.config import decode_config
from pytest_flux.instance.flux_instance import FluxInstance
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.fluid import kvs_key
from tests.capabilities import require
from tests.embedded.postmortem.instances import shell
from tests.integration import FLUX_START
from tests.parity.differences import DIFFERENCES, differs

DEADLINE = 60.0

instance = flux_instance(size=1, broker="embedded", scope="module")

type Check = Callable[..., None]
"""Gets the shared instance and, if it has a second parameter, a directory."""

CHECKS: dict[str, Check] = {}


def _shows(name: str) -> Callable[[Check], Check]:
    def register(check: Check) -> Check:
        CHECKS[name] = check
        return check

    return register


def _refusal(instance: FluxInstance, topic: str, payload: dict[str, Any] | None = None) -> tuple[int, str]:
    with pytest.raises(FluxError) as caught:
        instance.rpc(topic, payload)
    return caught.value.errnum, caught.value.text or ""


@_shows("modules log less")
def _no_lines_of_modules(instance: FluxInstance) -> None:
    assert "rmmod" not in instance.run(["flux", "dmesg"]).stdout


@_shows("modules send no requests to the KVS")
def _no_lookups_of_modules() -> None:
    with pytest_flux.start(broker="embedded", attrs={"broker.rc1_path": "", "broker.rc3_path": ""}) as bare:
        bare.client.service_add("kvs")
        bare.run("flux module load job-info")
        # On flux-core, the answer would wait for ours.
        _refusal(bare, "job-info.lookup", {"id": 1234, "keys": ["jobspec"], "flags": 0})
        with pytest.raises(TimeoutError):
            bare.client.request_recv(0)
        bare.run("flux module remove -f job-info")


@_shows("service errors have texts")
def _texts_of_errors(instance: FluxInstance) -> None:
    errnum, text = _refusal(instance, "kvs.lookup", {})
    assert errnum == errno.EPROTO
    assert text


@_shows("no auxiliary channels")
def _channels(instance: FluxInstance) -> None:
    command = {"cwd": "/", "cmdline": ["true"], "env": {}, "opts": {}, "channels": ["x"]}
    stream = instance.client.rpc("rexec.exec", {"cmd": command, "flags": 0}, streaming=True)
    with pytest.raises(FluxError) as caught:
        stream.get(DEADLINE)
    assert caught.value.errnum == errno.ENOTSUP


@_shows("modules are built in")
def _files_of_modules(instance: FluxInstance) -> None:
    assert _refusal(instance, "module.load", {"path": "/x/kvs.so", "args": []})[0] == errno.ENOTSUP


@_shows("jobtap plugins in C")
def _jobtap_plugins() -> None:
    with pytest_flux.start(broker="embedded") as instance:
        assert _refusal(instance, "job-manager.jobtap", {"load": "x.so"})[0] == errno.ENOSYS


@_shows("one backing store")
def _backing_store(instance: FluxInstance) -> None:
    assert _refusal(instance, "content.register-backing", {"name": "x"})[0] in (errno.EBUSY, errno.ENOTSUP)


@_shows("a temporary database has a journal")
def _journal_mode(instance: FluxInstance) -> None:
    assert instance.rpc("content-sqlite.stats-get")["config"]["journal_mode"] == "MEMORY"


@_shows("content-sqlite names an invalid option")
def _invalid_journal_mode() -> None:
    with pytest_flux.start(broker="embedded", personality="minimal") as fresh:
        done = fresh.run("flux module load content && flux module load content-sqlite journal_mode=FOO")
    assert "content-sqlite: invalid journal_mode" in done.stderr


@_shows("the newest blob stays in the cache")
def _newest_blob(_: FluxInstance, tmp_path: Path) -> None:
    # If a test is slow, the plugin examines its instances, which makes them store further blobs. So use flux-start.
    script = f"""set -e
        flux module load content purge-target-size=100
        flux module load content-sqlite
        for blob in {"a" * 256} {"b" * 256}; do
            printf $blob | flux content store >/dev/null
            flux content flush
        done
        flux module stats --parse=size content
    """
    assert shell("-s1", "-Sbroker.rc1_path=", "-Sbroker.rc3_path=", script=script, cwd=tmp_path).stdout == "256\n"


@_shows("nested resources keep their order")
def _order_of_nested_hosts() -> None:
    broker = "exec flux broker -Shostlist=n1,n0 -Shostname=n$((1 - FLUX_TASK_RANK)) flux kvs get resource.R"
    with pytest_flux.start(broker="embedded", size=2, hosts="n[0-1]") as fresh:
        done = fresh.run(["flux", "run", "-N2", "sh", "-c", broker], check=True)
    assert json.loads(done.stdout)["execution"]["nodelist"] == ["n[0-1]"]


@_shows("no ZeroMQ")
def _zeromq(instance: FluxInstance) -> None:
    with pytest.raises(FluxError) as caught:
        instance.getattr("tbon.zmqdebug")
    assert caught.value.errnum == errno.ENOENT


@_shows("no hwloc")
def _hwloc(instance: FluxInstance) -> None:
    assert _refusal(instance, "resource.topo-get")[0] == errno.ENOSYS


@_shows("no hooks for tests")
def _hooks(instance: FluxInstance) -> None:
    assert _refusal(instance, "kvs.setroot-pause", {"namespace": "primary"})[0] == errno.ENOSYS


@_shows("no libpmi")
def _libpmi(instance: FluxInstance) -> None:
    tell = ["--env=-*", "--env=PATH=/nowhere", "/bin/sh", "-c", "echo ${FLUX_PMI_LIBRARY_PATH-none}"]
    assert instance.run(["flux", "run", *tell]).stdout == "none\n"


@_shows("no rc1 unless it is named")
def _rc1(instance: FluxInstance) -> None:
    assert instance.getattr("broker.rc1_path") == ""


@_shows("resources are known during rc1")
def _drain_in_rc1(_: FluxInstance, directory: Path) -> None:
    script = directory / "rc1.d" / "drain"
    script.parent.mkdir()
    script.write_text('#!/bin/sh\n[ "$(flux getattr rank)" != 0 ] || flux resource drain 1\n')
    script.chmod(0o755)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("FLUX_RC_EXTRA", str(directory))
        with pytest_flux.start(2, broker="embedded") as instance:
            assert instance.run("flux resource drain -no {ranks}").stdout == "1\n"


@_shows("rank 0 verifies all nodes")
def _verification_after_reload() -> None:
    script = """set -e
        flux module remove sched-simple
        flux R encode -r 0-1 -H other[0-1] -c 0 | flux kvs put -r resource.R=-
        flux module reload resource
        flux resource drain -no {ranks}
    """
    with pytest_flux.start(2, broker="embedded") as fresh:
        assert fresh.run(script, check=True).stdout == "0-1\n"


@_shows("no plugins of shells and brokers")
def _shell_plugins(instance: FluxInstance) -> None:
    jobspec = from_command(["true"])
    jobspec["attributes"]["system"].setdefault("shell", {}).setdefault("options", {})["userrc"] = "x.lua"
    jobs = instance.client.jobs
    assert jobs.result(jobs.submit(jobspec), timeout=DEADLINE).exit_code != 0
    assert _refusal(instance, "attr.get", {"name": "conf.shell_initrc"})[0] == errno.ENOENT


def _status(instance: FluxInstance, jobspec: dict[str, Any]) -> int | None:
    jobs = instance.client.jobs
    return jobs.result(jobs.submit(jobspec), timeout=DEADLINE).waitstatus


@_shows("every request has one response")
def _statistics_for_all(instance: FluxInstance) -> None:
    before = instance.rpc("config.stats-get")["rx"]["request"]
    instance.client.publish("config.stats-clear", None)
    assert instance.rpc("config.stats-get")["rx"]["request"] > before


@_shows("a killed broker leaves no statedir")
def _statedir(instance: FluxInstance) -> None:
    assert instance.getattr("statedir").startswith(instance.getattr("rundir"))


@_shows("user namespaces do not make TMPDIR unsafe")
def _tmpdir_in_a_namespace(_: FluxInstance, tmp_path: Path) -> None:
    require("user namespaces")
    # Unless root runs the tests, the parents of this directory seem to belong to nobody.
    job = ["flux", "run", f"--env=TMPDIR={tmp_path}", "printenv", "TMPDIR"]
    command = ["unshare", "--user", "--map-current-user", *FLUX_START, "--broker=embedded", *job]
    done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=DEADLINE)
    assert done.stdout == f"{tmp_path}\n"


@_shows("mapped files are copied")
def _mapped_files(instance: FluxInstance, tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(bytes(5000))
    instance.run(["flux", "archive", "create", "--mmap", "-C", str(tmp_path), "file"], check=True)
    assert str(tmp_path) not in str(instance.rpc("content.stats-get"))
    instance.run(["flux", "kvs", "unlink", "-R", "archive"], check=True)


@_shows("certificates and plugins")
def _path_of_the_shell(instance: FluxInstance) -> None:
    assert _refusal(instance, "broker.conf-builtin", {"keys": ["shell_path"]})[0] == errno.EINVAL


@_shows("flux in the rundir is a script")
def _script(instance: FluxInstance) -> None:
    assert not os.path.islink(f"{instance.rundir}/bin/flux")


@_shows("jobspecs have version 1")
def _other_versions(instance: FluxInstance) -> None:
    instance.rpc("config.load", {"ingest": {"validator": {"args": ["--require-version=any"]}}})
    with pytest.raises(FluxError, match="version must be 1"):
        instance.client.jobs.submit({**from_command(["true"]), "version": 2})
    instance.rpc("config.load", {})


@_shows("jobs are validated in the broker")
def _workers(instance: FluxInstance) -> None:
    assert _status(instance, from_command(["true"])) == 0
    assert instance.rpc("job-ingest.stats-get")["pipeline"]["validator"]["pids"] == []


@_shows("a bad table is named before anything is loaded")
def _bad_table(instance: FluxInstance) -> None:
    done = instance.run(["flux", "start", "-Sbroker.rc1_path=echo rc1 has begun", "--conf=policy.x=1", "true"])
    assert done.returncode == 1
    assert "rc1 has begun" not in done.stderr


@_shows("words of a few complaints")
def _words(instance: FluxInstance) -> None:
    done = instance.run(["flux", "start", f"-Slocal-uri=local:///{1024 * 'x'}", "true"])
    assert done.returncode == 1
    assert "buffer overflow" not in done.stderr


@_shows("the job shell cannot be replaced")
def _another_shell(instance: FluxInstance) -> None:
    jobspec = from_command(["true"])
    jobspec["attributes"]["system"]["exec"] = {"job_shell": "/usr/bin/env"}
    job = instance.client.jobs.result(instance.client.jobs.submit(jobspec), timeout=DEADLINE)
    assert "job shell /usr/bin/env: embedded brokers run tasks themselves" in job.values["exception_note"]
    jobspec["attributes"]["system"]["exec"] = {"job_shell": "/usr/libexec/flux/flux-shell"}
    assert _status(instance, jobspec) == 0


@_shows("J cannot be replaced")
def _changed_jobspec(instance: FluxInstance) -> None:
    jobs = instance.client.jobs
    job_id = jobs.submit(from_command(["true"]), urgency=0)
    with pytest.raises(FluxError, match="cannot replace"):
        instance.kvs.put(kvs_key(job_id, "J"), "x")
    jobs.cancel(job_id)


@_shows("system.batch is not supported")
def _batch(instance: FluxInstance) -> None:
    jobspec = from_command(["true"])
    jobspec["attributes"]["system"]["batch"] = {"script": "#!/bin/sh\n"}
    assert _status(instance, jobspec) == 1 << 8


@_shows("unkillable tasks are killed")
def _unkillable_task() -> None:
    harmless = {"term-signal": "SIGURG", "kill-signal": "SIGURG", "kill-timeout": "0.01s", "max-kill-count": 1}
    with pytest_flux.start(broker="embedded", conf={"exec": harmless}) as fresh:
        job = fresh.submit("echo $$; exec sleep inf")
        event = fresh.client.jobs.wait_event(job.id, "data", "guest.output", timeout=DEADLINE)
        task = psutil.Process(int(event["context"]["data"]))
        job.cancel()
        task.wait(DEADLINE)
        assert "unkillable" in fresh.run("flux resource drain", check=True).stdout


@_shows("the terminal of a killed shell closes normally")
def _terminal_of_killed_shell(instance: FluxInstance) -> None:
    jobs = instance.client.jobs
    jobspec = from_command(["sh", "-c", "read _; kill -9 $PPID"])
    set_option(jobspec, "pty", {"interactive": 1})
    context = jobs.wait_event(jobs.submit(jobspec), "shell.init", "guest.exec.eventlog", DEADLINE)["context"]
    topic = f"{context['service']}.{context['pty']}"
    attach = {"type": "attach", "mode": "rw", "winsize": {"rows": 25, "cols": 80}}
    stream = instance.client.rpc(topic, attach, streaming=True)
    instance.rpc(topic, {"type": "data", "data": "\r"})
    while (answer := stream.get(DEADLINE))["type"] != "exit":
        pass
    assert answer["message"] == "session exiting"


@_shows("job-ingest runs on every rank")
def _generator_limit() -> None:
    with pytest_flux.start(size=2, broker="embedded") as fresh:
        fresh.run("flux exec -r 1 flux module reload job-ingest max-fluid-generator-id=0", check=True)
        assert "job-ingest" in fresh.run("flux exec -r 1 flux module list", check=True).stdout


@_shows("R has what RFC 20 names")
def _members_of_r(_: FluxInstance, tmp_path: Path) -> None:
    (tmp_path / "own.py").write_text("def amend(R, hwloc_xml=None):\n    return {**R, 'odd': 1, 'scheduling': 2}\n")
    resources = decode_config({"fake-resources": {"nnodes": 1, "amend-r": str(tmp_path / "own.py")}}).resources
    assert resources is not None
    assert resources.encode().keys() == {"version", "execution", "scheduling"}


@_shows("submission plugins")
def _submission_plugins(instance: FluxInstance) -> None:
    assert instance.run(["flux", "run", "--dry-run", "-o", "verbose=x", "true"]).returncode == 0


@_shows("losses are noticed at once")
def _disconnected() -> None:
    fresh = pytest_flux.start(size=2, broker="embedded")
    lost = psutil.Process(fresh.brokers[1].pid)
    fresh.rpc("overlay.disconnect-subtree", {"rank": 1})
    lost.wait(DEADLINE)
    with pytest.raises(pytest_flux.InstanceError):
        fresh.stop()


@_shows("input for a job that has ended")
def _late_input(instance: FluxInstance) -> None:
    attached = instance.run(["flux", "run", "echo", "done"], input="x" * 1_000_000)
    assert attached.stdout == "done\n"


@_shows("shells have their logs at once")
def _early_output(instance: FluxInstance) -> None:
    job = instance.submit("echo hello")
    # Since the job has not started when this is asked, or has just done so, a real broker knows no such log.
    events = list(instance.client.jobs.watch(job.id, "guest.output", timeout=DEADLINE))
    assert events[0]["name"] == "header"


@_shows("event logs come in few pieces")
def _pieces() -> None:
    with pytest_flux.start(broker="embedded") as fresh:
        job = fresh.submit(["sleep", "1000"])
        job.wait_event("start")
        assert len(fresh.kvs.entry(kvs_key(job.id, "eventlog")).data) < 4
        job.cancel()


@_shows("a lost answer is an error")
def _full_output(instance: FluxInstance) -> None:
    done = instance.run(["sh", "-c", "flux getattr size >/dev/full"])
    assert done.returncode == 1
    assert done.stderr.endswith(": No space left on device\n")


_UNDETECTED = {
    "tasks start with few descriptors": "flux run --rlimit=nofile=16 true",
}


@pytest.mark.slow
@pytest.mark.parametrize("name", _UNDETECTED)
def test_only_embedded_brokers_accept(engine, monkeypatch, tmp_path, name):
    monkeypatch.setenv("PATH", engine.environ()["PATH"])
    with pytest_flux.start(2, broker=str(engine)) as flux:
        assert (flux.run(_UNDETECTED[name], cwd=tmp_path).returncode == 0) == differs(engine, name)


@pytest.mark.parametrize(
    "name", [name for name, difference in DIFFERENCES.items() if difference.lost or name in CHECKS]
)
@pytest.mark.usefixtures("no_flux_on_path")
def test_difference_is_there(instance: FluxInstance, tmp_path: Path, name: str) -> None:
    assert name in CHECKS, "a difference that costs tests has a check"
    given = (instance, tmp_path)
    CHECKS[name](*given[: CHECKS[name].__code__.co_argcount])


def test_every_lost_test_has_one_cause() -> None:
    lost = [test for difference in DIFFERENCES.values() for test in difference.lost_tests()]
    assert len(lost) == len(set(lost)) == 339


def test_each_check_belongs_to_a_listed_difference() -> None:
    assert CHECKS.keys() <= DIFFERENCES.keys()
