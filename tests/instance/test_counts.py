"""``cores=`` and ``gpus=``: each broker offers exactly that many, whatever the machine has."""

from xml.etree import ElementTree

import pytest

import pytest_flux
from pytest_flux import SettingsError
from pytest_flux.protocol import changes, release_policy
from pytest_flux.protocol.hwloc import encode_topology
from pytest_flux.protocol.literals import MAX_TEST_CORES, MAX_TEST_GPUS
from pytest_flux.system.optional_features import allowed_cpus, use_cpus
from tests.integration import FLUX_START, run, why_no_mpi
from tests.shell import PYTHON

NEEDS_GPUS = pytest.mark.since(changes.SIMPLE_GPUS)

FREE = "flux resource list -s free -no '{nnodes} {ncores} {ngpus}'"


@pytest.fixture(autouse=True)
def no_bashrc(monkeypatch):
    """A top-level bash whose input is a socket, as in a broker's cleanup, assumes rshd and reads ~/.bashrc."""
    monkeypatch.setenv("SHLVL", "1")


@pytest.fixture
def one_cpu():
    """Bind this process, and so its instances, to one CPU where that is possible."""
    cpus = allowed_cpus()
    use_cpus({max(cpus)})
    yield
    use_cpus(cpus)


def output(flux, command):
    done = flux.run(command, timeout=200)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.strip()


@pytest.mark.usefixtures("one_cpu")
@pytest.mark.parametrize(
    "settings",
    [
        {},
        pytest.param({"hosts": "a,b"}, marks=pytest.mark.slow),
        pytest.param({"personality": "job"}, marks=pytest.mark.slow),
        pytest.param({"personality": "system"}, marks=pytest.mark.slow),
    ],
    ids=str,
)
@NEEDS_GPUS
def test_jobs_use_all_of_them_and_no_more(engine, settings):
    with pytest_flux.start(2, broker=engine, cores=40, gpus=2, **settings) as flux:
        devices = output(flux, "flux run -n4 -c20 -g1 -o gpu-affinity=per-task printenv CUDA_VISIBLE_DEVICES")
        assert sorted(devices.split()) == ["0", "0", "1", "1"]
        for request in ("-c41", "-g3"):
            assert "unsatisfiable" in flux.run(f"flux run {request} true").stderr.lower()


@pytest.mark.slow
@pytest.mark.usefixtures("one_cpu")
@NEEDS_GPUS
def test_eight_mpi_ranks_and_a_gpu_job_on_one_cpu(engine, flux_instance_factory):
    if missing := why_no_mpi():
        pytest.skip(missing)
    flux = flux_instance_factory(size=2, cores=4, gpus=1, broker=engine)
    program = "from mpi4py import MPI; print(MPI.COMM_WORLD.allreduce(1))"
    assert output(flux, f"flux run -n8 {PYTHON} -c '{program}'").split() == ["8"] * 8
    assert output(flux, "flux run -g1 printenv CUDA_VISIBLE_DEVICES") == "0"


@pytest.mark.slow
@pytest.mark.usefixtures("one_cpu")
@pytest.mark.since(release_policy.FULLY_TESTED)
def test_nested_instances(engine):
    step = "flux run -n3 -o cpu-affinity=per-task true"
    with pytest_flux.start(broker=engine, cores=5, gpus=1) as flux:
        assert output(flux, f'flux alloc -n3 sh -c "{FREE}; {step}"') == "1 3 0"
        job = flux.submit(["flux", "start", *step.split()], cores_per_task=3)
        job.check()
        assert job.output().stderr == b""
        assert "HWLOC" not in str(flux.jobs.summary(full=True))


@pytest.mark.slow
@pytest.mark.needs("bubblewrap")
@pytest.mark.usefixtures("one_cpu")
def test_a_guest_in_a_sandbox_who_drops_the_variables():
    with pytest_flux.start(broker="embedded", cores=5, role="guest", sandbox=True, pedantic=True) as flux:
        assert output(flux, "flux alloc -N1 '--env=-*HWLOC*' flux run -c5 echo ran") == "ran"


@pytest.mark.slow
def test_gpus_alone_keep_the_cores_and_other_instances_get_neither(engine):
    with pytest_flux.start(broker=engine) as flux:
        machine = output(flux, FREE)
    with pytest_flux.start(broker=engine, cores=MAX_TEST_CORES, gpus=MAX_TEST_GPUS) as outer, outer.environ():
        assert output(outer, FREE) == f"1 {MAX_TEST_CORES} {MAX_TEST_GPUS}"
        with pytest_flux.start(broker=engine, gpus=3) as flux:
            assert output(flux, FREE).split() == [*machine.split()[:2], "3"]
        with pytest_flux.start(broker=engine) as flux:
            assert output(flux, FREE) == machine
            assert outer.rundir not in output(flux, "flux run sh -c 'echo $FLUX_HWLOC_XMLFILE'")


def test_the_gpus_are_devices_that_mpibind_accepts():
    devices = ElementTree.fromstring(encode_topology(2, 12)).findall(".//object[@type='OSDev'][@osdev_type='1']")
    infos = [{info.get("name"): info.get("value") for info in device} for device in devices]
    assert [device.get("name") for device in devices] == [f"nvml{number}" for number in range(12)]
    assert {(info["GPUVendor"].split()[0], info["Backend"]) for info in infos} == {("NVIDIA", "CUDA")}
    assert len({info["NVIDIAUUID"] for info in infos}) == 12


@pytest.mark.slow
@pytest.mark.parametrize("name", ["HWLOC_XMLFILE", "HWLOC_SYNTHETIC"])
def test_they_override_the_variables_of_hwloc_also_in_pedantic_mode(engine, tmp_path, monkeypatch, name):
    (tmp_path / "node.xml").write_text(encode_topology(3, 0))
    monkeypatch.setenv(name, str(tmp_path / "node.xml") if name == "HWLOC_XMLFILE" else "numa:1 core:3 pu:1")
    with pytest_flux.start(broker=engine, cores=8, pedantic=True) as flux:
        assert output(flux, FREE) == "1 8 0"
    if engine == "embedded":
        with pytest.raises(pytest_flux.InstanceError, match=name):
            pytest_flux.start(broker=engine, pedantic=True)


@pytest.mark.slow
def test_they_replace_an_inherited_topology_and_leave_no_file(engine, tmp_path, monkeypatch):
    (tmp_path / "node.xml").write_text(encode_topology(9, 4))
    monkeypatch.setenv("FLUX_HWLOC_XMLFILE", str(tmp_path / "node.xml"))
    monkeypatch.setenv("FLUX_HWLOC_XMLFILE_NOT_THISSYSTEM", "1")
    with pytest_flux.start(broker=engine, cores=5, rundir=tmp_path) as flux:
        assert output(flux, f"{FREE}; flux run -c5 true") == "1 5 0"
    assert [path.name for path in tmp_path.glob("*.xml")] == ["node.xml"]


@pytest.mark.slow
@NEEDS_GPUS
def test_a_restart_needs_the_same_counts(engine, tmp_path):
    for _ in range(2):
        with pytest_flux.start(broker=engine, cores=37, gpus=1, statedir=tmp_path) as flux:
            output(flux, "flux run -c37 -g1 true")
    for counts in ({"cores": 4, "gpus": 1}, {"cores": 37}, {"gpus": 1}):
        with pytest.raises(SettingsError, match="saved with cores=37, gpus=1"):
            pytest_flux.start(broker=engine, statedir=tmp_path, **counts)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"cores": 0}, "cores=0: expected an integer >= 1"),
        ({"cores": MAX_TEST_CORES + 1}, "cores=1025: expected an integer <= 1024"),
        ({"gpus": MAX_TEST_GPUS + 1}, "gpus=65: expected an integer <= 64"),
        ({"gpus": True}, "gpus=True: expected an integer >= 0"),
        ({"gpus": 0, "recovery": True}, "gpus=0: the resources already come from the state"),
        ({"cores": 2, "conf": {"resource": {"path": "R"}}}, "cores=2: .*resource.path"),
        ({"cores": 2, "broker_opts": "--conf=fake-resources.nnodes=2"}, "cores=2: .*fake-resources"),
    ],
)
def test_invalid_settings(settings, message):
    with pytest.raises(SettingsError, match=message):
        pytest_flux.start(**settings)


@pytest.mark.slow
def test_flux_start(engine):
    done = run([*FLUX_START, f"--broker={engine}", "-s2", "--test-cores=5", "--test-gpus=1", "sh", "-c", FREE])
    assert (done.stdout, done.stderr) == ("2 10 2\n", "")


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--test-cores=2", "--test-cores only works with --test-size"),
        ("-s1 --test-cores=0", "--test-cores=0: expected an integer from 1 to 1024"),
        ("-s1 --test-gpus=65", "--test-gpus=65: expected an integer from 0 to 64"),
        ("-s1 --test-gpus=1 --config-path={}", "--test-gpus=1: the resources already come from"),
    ],
)
def test_invalid_options(options, message, tmp_path):
    (tmp_path / "nodes.toml").write_text('resource.path = "R"')
    done = run([*FLUX_START, *(word.format(tmp_path) for word in options.split()), "true"])
    assert done.returncode == 1
    assert message in done.stderr


# resource.norestrict


@pytest.mark.slow
def test_norestrict_finds_and_uses_the_cores_outside_the_binding(engine, request):
    with pytest_flux.start(broker=engine) as flux:
        cores = int(output(flux, FREE).split()[1])
    request.getfixturevalue("one_cpu")
    if cores < 2 or len(allowed_cpus()) > 1:
        pytest.skip("needs two cores, and CPU affinity")
    count = f"{PYTHON} -c 'import os; print(len(os.sched_getaffinity(0)))'"
    with pytest_flux.start(broker=engine, conf={"resource": {"norestrict": True}}) as flux:
        assert int(output(flux, f"flux run -c{cores} {count}")) >= cores
        assert output(flux, f"flux exec {count}") == "1"


@pytest.mark.slow
def test_norestrict_finds_a_whole_fake_node():
    with pytest_flux.start(broker="embedded", conf={"fake-resources": {"nnodes": 2, "cores-per-node": 8}}) as flux:
        nested = "flux alloc -n3 --conf=resource.rediscover=true"
        assert output(flux, f"{nested} {FREE}") == "1 3 0"
        assert output(flux, f"{nested} --conf=resource.norestrict=true {FREE}") == "1 8 0"
