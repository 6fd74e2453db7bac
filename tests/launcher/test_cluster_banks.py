"""Reading banks from a site's files."""

from __future__ import annotations

import json
import re
from pathlib import Path
from types import SimpleNamespace

import pytest

import pytest_flux
from pytest_flux.launcher.cluster import cluster_config, with_cluster
from pytest_flux.launcher.requirements import unmet_requirement
from pytest_flux.launcher.spec import LaunchError, LaunchSpec
from pytest_flux.protocol.banks import UNLIMITED, decode_accounts
from pytest_flux.protocol.limits import MAX_BANKS
from tests.embedded.broker.guests.banks.conftest import BANKS, SITE

ROWS = json.loads(BANKS.read_text())


@pytest.fixture(autouse=True)
def _in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def read(*texts):
    names = [f"file{number}" for number, _ in enumerate(texts)]
    for name, text in zip(names, texts, strict=True):
        Path(name).write_text(text)
    return decode_accounts(cluster_config([str(SITE), *names]))


def changed(**values):
    row = {key: value for key, value in {**ROWS[1], **values}.items() if value is not None}
    return json.dumps([ROWS[0], row], indent=2)


def test_the_output_of_view_user():
    accounts = read(BANKS.read_text())
    physics = accounts.banks["physics"]
    assert (accounts.default, physics.queues, physics.max_nodes, physics.max_cores) == (
        "lab",
        ("pbatch",),
        1,
        UNLIMITED,
    )


def test_a_later_file_overrides_single_values():
    accounts = read(BANKS.read_text(), "[banks.physics]\nmax_nodes = 3\ndefault = true")
    physics = accounts.banks["physics"]
    assert (accounts.default, physics.max_nodes, physics.max_running_jobs) == ("physics", 3, 1)


def test_the_short_form_has_no_limits_by_default():
    bank = read('[banks.a]\nprojects = ["x", "y"]').banks["a"]
    assert (bank.queues, bank.max_active_jobs, bank.default_project) == (None, UNLIMITED, "x")


def test_only_a_captured_list_makes_queues_unknown():
    captured = BANKS.read_text() + json.dumps([{"queue": "pbatch"}, {"queue": "elsewhere"}])
    assert list(read(captured).queues) == ["pbatch", "elsewhere"]
    assert list(read(BANKS.read_text(), "[bank-queues.pbatch]\npriority = 1").queues) == ["pbatch", "pdebug"]


def test_new_columns_of_a_later_release_are_accepted():
    assert "physics" in read(changed(comment="new")).banks


def test_a_directory_may_hold_the_banks_beside_its_toml_files():
    Path("site.toml").write_text(SITE.read_text())
    Path("mine.json").write_text(BANKS.read_text())
    Path("unrelated.json").write_text("[1]")
    assert list(cluster_config(["."])["banks"]) == ["lab", "physics"]


def test_banks_alone_apply_to_an_ordinary_instance():
    with pytest_flux.start(broker="embedded", size=2, cluster=BANKS) as instance:
        with pytest.raises(pytest_flux.FluxError, match="greater than max resources"):
            instance.submit(["true"], bank="physics", nodes=2)
        instance.submit(["true"], nodes=2).result().check()


@pytest.mark.parametrize(
    "resource",
    [{"exclude": "mgmt,login7"}, {"exclude": "0-1", "config": [{"hosts": "mgmt,login7,n[1-2]", "cores": "0"}]}],
)
def test_a_capture_keeps_the_names_of_excluded_nodes(resource):
    nodes = {"R_lite": [{"rank": "2-3", "children": {"core": "0"}}], "nodelist": ["n[1-2]"]}
    Path("site.json").write_text(json.dumps({"resource": resource}) + json.dumps({"version": 1, "execution": nodes}))
    assert "hostlist=mgmt,login7,n[1-2]" in with_cluster(LaunchSpec(), ["site.json"]).setattrs


def test_real_brokers_would_ignore_banks():
    engine = SimpleNamespace(kind="system", broker="flux-broker")
    assert "banks need embedded brokers" in unmet_requirement(with_cluster(LaunchSpec(), [str(BANKS)]), engine, {})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "message"),
    [
        (changed(max_nodes="many"), "file0:35: banks.physics.max_nodes: expected an integer from 0"),
        (changed(max_nodes=-1), "file0:35: banks.physics.max_nodes: expected an integer from 0"),
        (changed(max_gpus=4), "file0:41: banks.physics.max_gpus: unknown key"),
        (changed(fairshare=float("nan")), "file0:32: banks.physics.fairshare: expected a number from 0 to 1"),
        (changed(default_bank="physics"), "file0:29: banks.physics.default_bank: expected 'lab', got 'physics'"),
        (changed(max_active_jobs=None), "file0:1: [1].max_active_jobs: the key is missing"),
        (changed(username="other"), "file0:1: [1].username: expected the banks of one user"),
        (changed(bank="lab"), "file0:1: [1].bank: 'lab' is listed twice"),
        (changed(bank=[]), "file0:1: [1].bank: expected a name"),
        (json.dumps(ROWS[1:]), "file0:1: banks.physics.default_bank: expected one of physics, got 'lab'"),
        (json.dumps(ROWS[:1] * (MAX_BANKS + 1)), f"file0:1: {MAX_BANKS + 1} rows exceed the limit"),
        ("{}\n[]", "file0:2: expected a JSON object"),
        ("[banks.a]\nmax-nodes = 1", "file0:2: banks.a.max-nodes: unknown key: did you mean 'max_nodes'?"),
        ("[banks.a]\nmax_nodes = true", "file0:2: banks.a.max_nodes: expected an integer"),
        ("[banks.a]\nfairshare = nan\nmax_nodes = 1", "file0:2: converting TOML to JSON: banks.a.fairshare"),
        (
            '[banks.a]\nprojects = [\n"x",\n]\nqueues = [\n"a",\n1]',
            "file0:5: converting TOML to JSON: banks.a.queues",
        ),
        ("[banks.a]\nqueues = []", "file0:2: banks.a.queues: expected a list"),
        ('[banks.a]\nqueues = ["pbacth"]', "file0:2: banks.a.queues: the site has no queue 'pbacth'"),
        ("[banks.a]\nqueues = [1]", "file0:2: banks.a.queues: expected a list"),
        ('[banks.a]\ndefault_project = "x"', "file0:2: banks.a.default_project: expected one of *, got 'x'"),
        ("[banks.a]\n[banks.b]", "file0:1: banks: no bank is the default"),
        ("[banks.a]\ndefault = true\n[banks.b]\ndefault = true", "file0:4: banks.b.default: 'a' is the default"),
        ("[banks]\nmax_nodes = 1", "file0:2: banks.max_nodes: expected a table such as [banks.NAME]"),
        ('[[banks]]\nbank = "a"', "file0:1: banks: expected tables such as [banks.NAME]"),
        ("[banks]", "file0:1: banks: expected at least one bank"),
        ("[bank.a]\nmax_nodes = 1", "file0:1: bank: unknown table: did you mean 'banks'?"),
        ("[bank-queues.pbatch]\npriority = 1", "file0:1: bank-queues: these limits apply to banks"),
        ("[banks.a]\n[bank-queues.batch]", "file0:2: bank-queues.batch: the site has no such queue"),
    ],
    ids=lambda value: value[-40:] if value.startswith("file0") else "",
)
def test_mistakes_name_the_file_and_the_key(text, message):
    with pytest.raises(LaunchError, match=re.escape(message)):
        read(text)
