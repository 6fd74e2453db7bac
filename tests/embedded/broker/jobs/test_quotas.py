"""The quotas of ``[accounting.quotas.user]``."""

import pytest

import pytest_flux
from pytest_flux import FluxError
from pytest_flux.launcher.cluster import with_cluster
from pytest_flux.launcher.engine import Engine
from pytest_flux.launcher.requirements import unmet_requirement
from pytest_flux.launcher.spec import LaunchError, LaunchSpec

HELD = ["resource-quota-user"]
SITE = """
resource.config = [{hosts = "n[1-8]", cores = "0-3", gpus = "0-1"}]
job-manager.plugins = [{load = "resource_quotas.so"}]
"""


@pytest.fixture
def write(tmp_path):
    def write(quotas):
        (tmp_path / "site.toml").write_text(f"accounting.quotas = {quotas}\n{SITE}")
        return str(tmp_path / "site.toml")

    return write


@pytest.fixture
def site(write):
    with pytest_flux.start(broker="embedded", clock="manual", cluster=write("{user = {gpu = 4, node = 6}}")) as flux:
        yield flux


def submit(site, gpus, options=""):
    return site.job(site.run(f"flux submit --mock=1h -n{gpus} -g1 {options}", check=True).stdout.strip())


def held_by(*jobs):
    return [job.info().get("dependencies", []) for job in jobs]


@pytest.mark.parametrize(("options", "words"), [("-N3 -n3 -g2", "6 gpu but"), ("-N7", "7 node but")])
def test_a_job_that_can_never_fit_is_rejected(site, options, words):
    done = site.run(f"flux submit --mock=1h {options}")
    assert done.returncode == 1
    assert f"job requests {words} the per-user quota" in done.stderr


@pytest.mark.slow
def test_held_jobs_are_released_in_order_if_they_fit(site):
    running, waiting = submit(site, 2), submit(site, 2, "--urgency=hold")
    large, canceled, first, second = (submit(site, gpus) for gpus in (3, 2, 2, 2))
    assert held_by(waiting, large, first, second) == [[], HELD, HELD, HELD]
    canceled.cancel()
    running.cancel()
    first.wait("RUN")
    assert held_by(large, second) == [HELD, HELD]
    waiting.cancel()
    site.wait_all()
    assert large.info()["t_run"] >= second.info()["t_inactive"] - 1


@pytest.mark.slow
def test_a_restart_keeps_the_usage_and_a_new_quota_releases_jobs(site):
    _, held = submit(site, 4, "--urgency=hold"), submit(site, 1)
    site.run("flux module reload job-manager", check=True)
    assert held_by(held) == [HELD]
    config = site.rpc("config.get")
    with pytest.raises(FluxError, match=r"user\.gpu must be a non-negative integer"):
        site.rpc("config.load", {**config, "accounting": {"quotas": {"user": {"gpu": -1}}}})
    site.rpc("config.load", {**config, "accounting": {}})
    held.wait("RUN")


def test_mistakes_and_unknown_quotas_are_reported(write):
    with pytest.raises(LaunchError, match=r"site\.toml:1: accounting\.quotas\.user\.gpu: .* non-negative integer"):
        with_cluster(LaunchSpec(), [write('{user = {gpu = "4"}}')])
    assert with_cluster(LaunchSpec(), [write("{bank = {gpu = 4}}")]).notes == (
        "accounting.quotas.bank is not modelled",
    )


@pytest.mark.parametrize(
    ("line", "meant"),
    [
        ("accounting.quotas.user.gpus = 4", "gpu"),
        ("accounting.quotas.user.GPU = 4", "gpu"),
        ("accounting.quotas.user.nnodes = 4", "node"),
        ("accounting.quotas.user.cpus = 4", "core"),
        ("accounting.quotas.users.gpu = 4", "user"),
        ("accounting.quota.user.gpu = 4", "quotas"),
        ("acounting.quotas.user.gpu = 4", "accounting"),
    ],
)
def test_a_misspelled_key_is_rejected(tmp_path, line, meant):
    (tmp_path / "site.toml").write_text(f"{SITE}{line}")
    with pytest.raises(LaunchError, match=rf"site\.toml:4: .*did you mean '{meant}'"):
        with_cluster(LaunchSpec(), [str(tmp_path / "site.toml")])


def test_custom_types_and_other_tables_are_accepted(tmp_path):
    others = "accounting.quotas.user = {qpu = 1, slot = 2}\naccounting.queues.deny-unknown = true\naccount.name = 'a'"
    (tmp_path / "site.toml").write_text(SITE + others)
    assert with_cluster(LaunchSpec(), [str(tmp_path / "site.toml")]).notes == ()


@pytest.mark.parametrize(("version", "is_enforced"), [("0.89.0", False), ("0.90.0", True)])
def test_quotas_need_a_release_that_enforces_them(write, version, is_enforced):
    path = write(f'{{user = {{gpu = 1}}}}\npytest-flux.flux-version = "{version}"')
    notes = with_cluster(LaunchSpec(), [path]).notes
    assert any("has no effect before" in note for note in notes) != is_enforced
    conf = {"accounting": {"quotas": {"user": {"core": 0}}}, "pytest-flux": {"flux-version": version}}
    with pytest_flux.start(broker="embedded", conf=conf) as site:
        assert ("per-user quota" in site.run("flux submit --mock=1h").stderr) == is_enforced


def test_a_real_broker_needs_the_plugin():
    real, quota = Engine("system", "flux-broker", {}), "accounting.quotas.user.gpu=4"
    assert "needs embedded brokers" in unmet_requirement(LaunchSpec(conf=(quota,)), real, {})
    plugin = 'job-manager.plugins=[{"load": "resource_quotas.so"}]'
    assert "accounting" not in unmet_requirement(LaunchSpec(conf=(quota, plugin)), real, {})
