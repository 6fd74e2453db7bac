"""Every file and limit of a site is used, or named as unused."""

import json
import os

import pytest

import pytest_flux
from pytest_flux.launcher.cluster import cluster_config, with_cluster
from pytest_flux.launcher.spec import LaunchError, LaunchSpec
from pytest_flux.protocol import changes
from tests.embedded.pedantic.printed import find_reports

BANK = {"bank": "lab", "default_bank": "lab", "max_running_jobs": 5, "max_active_jobs": 7, "queues": ""}


@pytest.fixture(autouse=True)
def site(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "conf.d").mkdir()
    (tmp_path / "conf.d/nodes.toml").write_text('resource.config = [{hosts = "n1", cores = "0"}]')
    return tmp_path


def notes(*paths):
    return with_cluster(LaunchSpec(), [".", *paths]).notes


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("comment", ["", "# from {login1}\r\n", "\n// mine\n"])
def test_banks_as_people_save_them(site, encoding, comment):
    (site / "banks.json").write_text(comment + json.dumps([BANK]), encoding=encoding)
    assert (cluster_config(["."])["banks"]["lab"]["max_active_jobs"], notes()) == (7, ())


def test_damaged_banks_are_an_error(site):
    (site / "banks.json").write_text(f"$ flux account view-user me\n{json.dumps([BANK])}")
    with pytest.raises(LaunchError, match=r"banks\.json:1: "):
        notes()


def test_forgotten_banks_are_reported(site):
    (site / "conf.d/plugins.toml").write_text('job-manager.plugins = [{load = "mf_priority.so"}]')
    assert "every bank is accepted" in notes()[0]
    (site / "banks.json").write_text(json.dumps([BANK]))
    assert notes() == ()


def test_an_error_names_the_unused_files(site):
    (site / "conf.d/nodes.toml").rename("nodes.toml")
    (site / "conf.d/queues.toml").write_text("[queues.q]")
    with pytest.raises(LaunchError, match=r"no nodes.*\n\./nodes\.toml is unused"):
        notes()


def test_empty_file_is_named(site):
    (site / "banks.json").touch()
    assert notes("banks.json") == ("banks.json is unused, because it is empty",)


def test_unused_files_are_named(site):
    names = [".hidden.toml", "banks.txt", "conf.d/queues.tml", "other.json", "outside.toml"]
    for name in (*names, ".gitkeep", "named"):
        (site / name).write_text("{}")
    os.mkfifo("pipe.json")
    assert [note.split()[0] for note in notes("named")] == [f"./{name}" for name in (*names, "pipe.json")]


def test_resources_beside_the_configuration_are_used(site):
    execution = {"R_lite": [{"rank": "0", "children": {"core": "0"}}], "nodelist": ["n1"]}
    (site / "R").write_text(json.dumps({"version": 1, "execution": execution}))
    (site / "conf.d/nodes.toml").write_text('resource.path = "/etc/flux/system/R"')
    assert notes() == ()


@pytest.mark.since(changes.FAKE_NODES)
def test_notes_reach_the_log(site, engine):
    (site / "banks.txt").touch()
    (site / "conf.d/version.toml").write_text('pytest-flux.flux-version = "0.75.0"')
    with pytest_flux.start(cluster=site, broker=engine) as flux:
        assert "banks.txt is unused" in find_reports(flux.log)[0]
        assert (flux.getattr("version") == "0.75.0") != ("report their own version" in flux.log)


def test_limits_of_a_later_release(site):
    queues = [{"queue": "q", "max_memory": "unlimited", "max_gpus": 64, "colour": "red"}]
    (site / "banks.json").write_text(f"{json.dumps([BANK])}\n{json.dumps(queues)}")
    assert notes() == ("./banks.json:2: the limit max_gpus=64 of the queue q is not modelled",)
    (site / "banks.json").write_text(json.dumps([{**BANK, "max_node": 4}]))
    with pytest.raises(LaunchError, match="did you mean 'max_nodes'"):
        notes()


def test_capture_starts_with_the_version(site):
    version = "commands:    \t\t0.75.0-3-gabc\nlibflux-core:\t\t0.75.0\nbuild-options:\t\t+hwloc==2.8.0+zmq==4.3.4\n"
    (site / "capture").write_text(version + json.dumps([BANK]))
    config = cluster_config(["capture"])
    assert (config["pytest-flux"], list(config["banks"])) == ({"flux-version": "0.75.0-3-gabc"}, ["lab"])


def test_cycle_of_banks(site):
    (site / "conf.d/banks.toml").write_text('banks.a.shares = 1\nbank-tree.a.parent_bank = "a"')
    with pytest.raises(LaunchError, match=r"banks\.toml:2: .* do not lead to the root"):
        notes()


@pytest.mark.parametrize(
    ("start", "piece", "count", "message"),
    [
        ("", "#", 17 << 20, "bytes"),
        ("x = 1", "#", 3 << 20, "characters of TOML"),
        ("x", ".a", 500, "levels"),
        ("x = [", "1,", 300_000, "brackets in TOML"),
        ('{"x": [', "[],", 600_000, "commas and brackets"),
    ],
)
def test_large_files_are_rejected_before_they_are_parsed(site, start, piece, count, message):
    (site / "large").write_text(start + piece * count)
    with pytest.raises(LaunchError, match=f"^large: .*{message}"):
        notes("large")


@pytest.mark.since(changes.FAKE_NODES)
def test_no_note_about_a_version_that_the_site_does_not_declare(site, engine):
    with pytest_flux.start(cluster=site, broker=engine) as flux:
        assert "their own version" not in flux.log
