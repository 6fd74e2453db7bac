"""What a tool can observe of Fluxion. Each test also runs on an installed Flux that has it."""

import errno
import json
import time

import pytest

import pytest_flux
from pytest_flux.client import Flux
from pytest_flux.client.jobspec import from_command
from pytest_flux.launcher.engine import find_engine
from pytest_flux.launcher.scheduler import has_fluxion
from pytest_flux.protocol import release_policy
from pytest_flux.protocol.schedulers import FLUXION_MODULES, QMANAGER, RESOURCE

NODES = {"fake-resources": {"nnodes": 3, "cores-per-node": 4, "gpus-per-node": 2}}
UNSATISFIABLE = 'alloc denied due to type="unsatisfiable"'

pytestmark = pytest.mark.since(release_policy.NEWEST)


@pytest.fixture
def broker(engine, request):
    if engine == "system" and not has_fluxion(find_engine(request.getfixturevalue("system_flux"), {}), {}):
        pytest.skip("this Flux has no Fluxion")
    return engine


@pytest.fixture
def flux(broker):
    with pytest_flux.start(broker=broker, scheduler="fluxion", conf=NODES) as instance:
        yield instance


def execution(flux, job):
    job.wait("RUN")
    return json.loads(flux.client.jobs.lookup(job, "R")["R"])["execution"]


def annotations(job, key):
    deadline = time.monotonic() + 60
    while key not in (found := job.info().get("annotations", {}).get("sched", {})):
        assert time.monotonic() < deadline, found
        time.sleep(0.01)
    return found


@pytest.mark.slow
def test_placement_and_expiration(flux):
    unlimited = execution(flux, flux.submit_mock("1h"))
    assert unlimited["R_lite"] == [{"rank": "2", "children": {"core": "3"}}]
    assert unlimited["expiration"] == 9_223_372_036
    assert "nslots" not in unlimited
    limited = execution(flux, flux.submit_mock("1h", gpus_per_task=1, time_limit=3600.5))
    assert limited["R_lite"] == [{"rank": "1", "children": {"core": "3", "gpu": "1"}}]
    assert limited["expiration"] - limited["starttime"] == 3601


def test_rejections(flux):
    assert flux.submit_mock("1s", nodes=4).wait().exception == ("alloc", 0, UNSATISFIABLE)
    jobspec = from_command(["true"])
    jobspec["resources"][0]["with"].append({"type": "memory", "count": 1})
    note = flux.submit(jobspec, flags="novalidate").wait().exception[2]
    assert note == 'Value of "type" must be a resource type known to fluxion'
    with pytest.raises(pytest_flux.FluxError, match="Unsatisfiable request") as error:
        flux.rpc("feasibility.check", {"jobspec": from_command(["true"], cores_per_task=5)})
    assert error.value.errnum == errno.ENODEV


@pytest.mark.slow
def test_reload_with_easy_backfill_keeps_running_jobs(flux):
    running = flux.submit_mock("1h", nodes=2, exclusive=True, time_limit="1h")
    end = execution(flux, running)["expiration"]
    flux.run(f"flux module reload {QMANAGER} queue-policy=easy", check=True)
    wide = flux.submit_mock("1s", nodes=3, time_limit="1h")
    assert annotations(wide, "t_estimate") == {"t_estimate": end, "selection_type": "reserved"}
    long = flux.submit_mock("1h", nodes=1, exclusive=True, time_limit="2h")
    short = flux.submit_mock("1h", nodes=1, exclusive=True, time_limit="10m")
    assert short.wait_event("alloc")["context"]["annotations"] == {"sched": {"selection_type": "backfill"}}
    assert long.state == "SCHED"
    for job in (long, short, running):
        job.cancel()
    assert wide.wait() == 0


def test_modules(flux):
    def loaded():
        return {module["name"] for module in flux.rpc("module.list")["mods"] if module["name"].startswith("sched-")}

    assert loaded() == set(FLUXION_MODULES)
    assert flux.rpc(f"{RESOURCE}.params")["params"]["policy"] == "first"
    assert flux.rpc(f"{QMANAGER}.stats-get")["queues"]["default"]["policy"] == "fcfs"
    for name in reversed(FLUXION_MODULES):
        flux.rpc("module.remove", {"name": name})
    job = flux.submit_mock("1h")
    flux.run("flux module load sched-simple", check=True)
    assert loaded() == {"sched-simple"}
    assert execution(flux, job)["R_lite"] == [{"rank": "0", "children": {"core": "0"}}]


@pytest.mark.parametrize(
    ("table", "message"),
    [
        ({RESOURCE: {"match-policy": "lonodx"}}, r"Unknown match policy \(lonodx\)"),
        ({QMANAGER: {"backfill": True}}, r"Unknown option \(backfill\)"),
        ({QMANAGER: {"queue-policy-per-queue": "debug:easy"}}, r"Unknown queue \(debug\)"),
        ({QMANAGER: {"queue-params": {"queue-depth": 0}}}, "invalid queue-depth 0|apply_params"),
    ],
)
def test_invalid_configuration(broker, table, message):
    with pytest.raises(pytest_flux.InstanceError, match=message):
        pytest_flux.start(broker=broker, conf=table)


@pytest.mark.parametrize(
    ("table", "policy"),
    [({"queue-policy": "eazy"}, "fcfs"), ({"queue-policy": "easy", "queue-policy-per-queue": "a:hibrid"}, "easy")],
)
def test_misspelled_queue_policy_is_not_shown_as_in_force(broker, table, policy):
    with pytest_flux.start(broker=broker, conf={QMANAGER: table, "queues": {"a": {}}}) as flux:
        params = flux.rpc(f"{QMANAGER}.params")["params"]
        assert (params["queue-policy"], params["a"]["queue-policy"]) == (policy, policy)


def test_params_of_the_resource_module(broker):
    table = {
        "match-format": "bogus",
        "match-policy": "low",
        "reserve-vtx-vec": 20,
        "load-allowlist": "node,core,gpu",
    }
    with pytest_flux.start(broker=broker, conf={RESOURCE: table}) as flux:
        assert flux.rpc(f"{RESOURCE}.params")["params"] == {
            "load-file": None,
            "load-format": "rv1exec",
            "load-allowlist": "node,core,gpu",
            "policy": "low",
            "match-format": "rv1_nosched",
            "subsystems": "containment",
            "reserve-vtx-vec": 20,
            "prune-filters": "ALL:core,ALL:node",
            "update-interval": 0,
            "traverser": "simple",
        }


def test_settings_that_need_a_resource_graph():
    with pytest.raises(
        pytest_flux.InstanceError, match=r"load-file=graph\.json: embedded brokers have no resource graph"
    ):
        pytest_flux.start(broker="embedded", conf={RESOURCE: {"load-file": "graph.json"}})


def test_sched_simple_estimates_start_times(engine):
    with pytest_flux.start(broker=engine, scheduler="simple", conf=NODES) as flux:
        end = execution(flux, flux.submit_mock("1h", nodes=3, exclusive=True, time_limit="1h"))["expiration"]
        first, second = (flux.submit_mock("1h", nodes=2, exclusive=True, time_limit="10m") for _ in range(2))
        assert annotations(first, "t_estimate")["t_estimate"] == pytest.approx(end, abs=0.01)
        assert annotations(second, "t_estimate")["t_estimate"] == pytest.approx(end + 600, abs=0.01)


@pytest.mark.slow
def test_estimates_beside_many_running_jobs():
    conf = {"fake-resources": {"nnodes": 1, "cores-per-node": 100}}
    with pytest_flux.start(broker="embedded", clock="manual", conf=conf) as flux:
        flux.run("flux submit --quiet --cc=1-100 -t1h --mock=1h true", check=True)
        waiting = flux.submit_mock("1h", time_limit="1h")
        assert annotations(waiting, "t_estimate")["t_estimate"] == flux.clock.now().timestamp() + 3600


@pytest.mark.slow
def test_options_from_the_environment_reach_a_nested_instance(broker, monkeypatch):
    monkeypatch.setenv("FLUXION_QMANAGER_OPTIONS", "queue-policy=easy queue-params=queue-depth=5")
    with pytest_flux.start(broker=broker, scheduler="fluxion") as flux:
        for prefix, expected in (("", ("easy", 5)), ("flux alloc -N1 --env=-* --env=PATH --env=SHLVL", ("fcfs", 32))):
            done = flux.run([*prefix.split(), "flux", "module", "stats", QMANAGER], check=True)
            queue = json.loads(done.stdout)["queues"]["default"]
            assert (queue["policy"], queue["queue_depth"]) == expected


def test_order_of_r_lite(flux):
    found = execution(flux, flux.submit_mock("1h", num_tasks=5))
    assert ([entry["rank"] for entry in found["R_lite"]], found["nodelist"]) == (["2", "1"], ["fake[1-2]"])


@pytest.mark.parametrize(
    ("constraints", "note"),
    [
        ({"ranks": ["0"], "not": [{"properties": ["slow"]}]}, "constraint map may not contain > 1 operation"),
        ({"properties": ["a!"]}, "a! is invalid"),
        ({"properties": ["fake0"]}, UNSATISFIABLE),
        ({"or": []}, UNSATISFIABLE),
    ],
)
def test_constraints_that_sched_simple_reads_differently(flux, constraints, note):
    jobspec = from_command(["true"])
    jobspec["attributes"]["system"]["constraints"] = constraints
    assert note in flux.submit(jobspec, flags="novalidate").wait().exception[2]


def jobspec_with(part, values):
    jobspec = from_command(["true"])
    system, [slot] = jobspec["attributes"]["system"], jobspec["resources"]
    system["exec"] = {"test": {"run_duration": "0.001s"}}
    {"slot": slot, "core": slot["with"][0], "task": jobspec["tasks"][0], "system": system}[part].update(values)
    return jobspec


OBJECTIONS = [
    ("core", {"note": "x"}, "Unrecognized key in resource mapping"),
    ("core", {"exclusive": False}, UNSATISFIABLE),
    ("task", {"attributes": {"a": {"b": 1}}}, "bad conversion"),
    ("task", {"distribution": {}}, 'Value of task "distribution" must be a YAML scalar'),
    ("task", {"x": 1, "y": 2, "z": 3}, "impossible number of entries in task mapping"),
    ("system", {"cwd": []}, "bad conversion"),
    ("core", {"exclusive": 1}, 'Value of "exclusive" must be either "true" or "false"'),
]


def test_jobspecs_are_read_strictly(broker):
    with pytest_flux.start(broker=broker, scheduler="fluxion", conf=NODES) as flux:
        for part, values, note in OBJECTIONS:
            exception = flux.job(flux.client.jobs.submit(jobspec_with(part, values))).wait().exception
            assert exception[0] == "alloc"
            assert note in exception[2]


@pytest.mark.parametrize(("scheduler", "cores"), [("simple", "0-3"), ("fluxion", "3")])
def test_only_sched_simple_gives_an_exclusive_slot_a_node(broker, scheduler, cores):
    limits = {"policy": {"limits": {"job-size": {"max": {"nnodes": 3}}}}}
    with pytest_flux.start(broker=broker, scheduler=scheduler, conf=NODES | limits) as flux:
        job = flux.job(flux.client.jobs.submit(jobspec_with("slot", {"exclusive": True})))
        assert execution(flux, job)["R_lite"][0]["children"]["core"] == cores
        with pytest.raises(OSError, match="level 0: Expected true or false, got integer"):
            flux.client.jobs.submit(jobspec_with("slot", {"exclusive": 1}))


def test_rights_of_guests(flux, monkeypatch):
    # The real qmanager accepts stats-clear too, but never answers it.
    allowed = [f"{RESOURCE}.stats-get", f"{RESOURCE}.stats-clear", f"{QMANAGER}.stats-get"]
    allowed += [f"{QMANAGER}.params", "sched.resource-status"]
    monkeypatch.setenv("FLUX_HANDLE_ROLEMASK", "0x2")
    with Flux(flux.uri, timeout=60) as guest:
        assert {topic: guest.rpc(topic, {}).take().errnum for topic in allowed} == dict.fromkeys(allowed, 0)
        for topic in f"{RESOURCE}.params", "feasibility.check":
            assert guest.rpc(topic, {}).take().errnum == errno.EPERM


@pytest.mark.slow
def test_a_job_of_a_virtual_queue_starts_when_another_queue_frees_the_nodes(broker):
    queues = {"work": {}, "other": {}, "quick": {"parent": "other"}}
    conf = {**NODES, "queues": queues, QMANAGER: {"queue-policy": "easy"}}
    with pytest_flux.start(broker=broker, scheduler="fluxion", conf=conf) as flux:
        flux.start_queue()
        endless = flux.submit_mock("1h", nodes=3, exclusive=True, queue="work")
        endless.wait("RUN")
        blocked = flux.submit_mock("1h", nodes=1, queue="quick")
        deadline = time.monotonic() + 60
        while not flux.rpc(f"{QMANAGER}.stats-get")["queues"]["other"]["pending_queues"]["blocked"]:
            assert time.monotonic() < deadline
        endless.cancel()
        blocked.wait("RUN")
        blocked.cancel()
