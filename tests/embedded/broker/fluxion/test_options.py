"""Each option of Fluxion works or is reported, whether it comes from a table, an argument or the environment."""

import errno
from types import SimpleNamespace

import pytest

from pytest_flux.embedded import pedantic
from pytest_flux.embedded.broker.fluxion.modules import Fluxion
from pytest_flux.embedded.broker.modules.table import Modules
from pytest_flux.embedded.pedantic.ignored import check_start
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.schedulers import OPTIONS_VARIABLES, QMANAGER, RESOURCE, VARIABLE


@pytest.fixture
def said(monkeypatch):
    """The reports and the lines in the log."""
    for name in (*OPTIONS_VARIABLES.values(), VARIABLE, pedantic.VARIABLE):
        monkeypatch.delenv(name, raising=False)
    texts = []
    monkeypatch.setattr(pedantic, "report", lambda text, *_: texts.append(text))
    return texts


def start(said, config, modules=None):
    log = SimpleNamespace(write=lambda level, text, module: said.append(text))
    return Fluxion(modules or Modules(0, has_fluxion=True), config, log)


def reloaded(name, arguments):
    modules = Modules(0, has_fluxion=True)
    modules.remove(name)
    modules.add(name, arguments)
    return modules


@pytest.fixture(params=["table", "argument", "environment"])
def load(request, said, monkeypatch):
    def load(name, text):
        options = dict(word.split("=", 1) for word in text.split())
        if request.param == "environment":
            monkeypatch.setenv(OPTIONS_VARIABLES[name], text)
        config = {name: options} if request.param == "table" else {}
        return start(said, config, reloaded(name, options) if request.param == "argument" else None)

    return load


def test_match_policy(load, said):
    fluxion = load(
        RESOURCE, "match-policy=lonodex load-allowlist=node,core subsystems=containment:* traverser=simple"
    )
    assert (fluxion.match_policy, said) == (("lonodex", False, True, True, False), [])


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("queue-policy=fcfs", ("fcfs", 32, 1_000_000, 0)),
        ("queue-policy=easy queue-params=queue-depth=1", ("easy", 1, 1_000_000, 1)),
        ("queue-policy=hybrid queue-params=queue-depth=9,max-queue-depth=5", ("hybrid", 5, 5, 64)),
        ("queue-policy=hybrid policy-params=reservation-depth=4,max-reservation-depth=5", ("hybrid", 32, 10**6, 4)),
        # Fluxion's manual says 5.
        ("queue-policy=hybrid policy-params=reservation-depth=5,max-reservation-depth=5", ("hybrid", 32, 10**6, 64)),
        ("queue-policy=conservative", ("conservative", 32, 1_000_000, 100_000)),
        ("queue-policy=conservative policy-params=max-reservation-depth=7", ("conservative", 32, 1_000_000, 7)),
    ],
)
def test_queue_policy(load, said, text, expected):
    assert (load(QMANAGER, text).queue_policies["default"][:4], said) == (expected, [])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "text", "words"),
    [
        (RESOURCE, "match-format=rv1", "adds the key 'scheduling'"),
        (RESOURCE, "match-format=rv1_shorthand", "adds the key 'scheduling'"),
        (RESOURCE, "prune-filters=ALL:gpu", "prune-filters=ALL:gpu has no effect"),
        (RESOURCE, "reserve-vtx-vec=2000", "has no effect"),
        (RESOURCE, "update-interval=5", "has no effect"),
        (RESOURCE, "match-format=rv2", "Unknown match format (rv2)! Using default"),
        (RESOURCE, "load-format=xml", "Unknown resource reader (xml)! Using default"),
        (QMANAGER, "queue-policy=eazy", "Unknown queuing policy (eazy)! Using fcfs"),
        (QMANAGER, "queue-params=queue_depth=1", "queue_depth is ignored"),
        (QMANAGER, "queue-policy=hybrid policy-params=reservation-depth=x", "reservation-depth=x is ignored"),
        (QMANAGER, "policy-params=queue-depth=1", "queue-depth is ignored"),
    ],
)
def test_reported_but_loaded_even_in_pedantic_mode(load, said, monkeypatch, name, text, words):
    monkeypatch.setenv(pedantic.VARIABLE, "1")
    load(name, text)
    assert words in said[0]


@pytest.mark.parametrize("text", ["load-format=grug", "traverser=flexible"])
def test_reported_and_rejected_in_pedantic_mode(load, said, monkeypatch, text):
    load(RESOURCE, f"load-format=rv1exec_force match-format=rv1_nosched {text}")
    assert [report.split()[0] for report in said] == [f"{RESOURCE}.{text}"]
    monkeypatch.setenv(pedantic.VARIABLE, "1")
    with pytest.raises(FluxError, match="pedantic mode"):
        load(RESOURCE, text)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "text", "words"),
    [
        (RESOURCE, "load-file=graph.json", "no resource graph"),
        (RESOURCE, "subsystems=containment,power", "no resource graph"),
        (RESOURCE, "policy=locality", "no resource graph"),
        (RESOURCE, "prune-filters=core", "expected pairs of resource types"),
        (RESOURCE, "prune-filters=ALL:core,ALL:", "expected pairs of resource types"),
        (RESOURCE, "traverser=deep", "Unknown traverser policy"),
        (RESOURCE, "match-format=jgf", "does not produce an R"),
        (RESOURCE, "match-policy=policy=middle", "Unknown match policy"),
        (QMANAGER, "match-policy=low", "Unknown option"),
        (QMANAGER, "queue-params=queue-depth", "expected NAME=VALUE"),
        (QMANAGER, "queue-params==1", "expected NAME=VALUE"),
        (QMANAGER, "queue-params=queue-depth=0", "invalid queue-depth 0"),
        (QMANAGER, "queue-params=queue-depth=2147483648", "invalid queue-depth"),
        (QMANAGER, "queue-policy=hybrid policy-params=reservation-depth=-1", "invalid reservation-depth -1"),
        (QMANAGER, "queue-policy-per-queue=easy", "expected 'QUEUE:VALUE"),
        (QMANAGER, "queue-policy-per-queue=default:easy", "Unknown queue"),
    ],
)
def test_rejected(load, name, text, words):
    with pytest.raises(FluxError, match=words) as raised:
        load(name, text)
    assert raised.value.errnum == errno.EINVAL


def test_queues_as_an_argument(said):
    modules = reloaded(QMANAGER, {"queues": "b a", "queue-policy-per-queue": "b:easy"})
    policies = start(said, {}, modules).queue_policies
    assert [(name, policy.name) for name, policy in policies.items()] == [("a", "fcfs"), ("b", "easy")]
    with pytest.raises(FluxError, match=r"Unknown option \(queues\)"):
        start(said, {QMANAGER: {"queues": "a"}})


def test_custom_match_policy(said):
    def policy(text):
        return start(said, {RESOURCE: {"match-policy": text}}).match_policy[1:]

    assert policy("policy=high node_centric=false stop_on_1_matches=true") == (True, False, False, True)
    # Fluxion rejects the first one too, although it comes from its manual page.
    for text in ("policy=high set_stop_on_1_matches=true", "policy=low node_centric=yes"):
        with pytest.raises(FluxError, match=r"any of node_centric, node_exclusive, stop_on_1_matches"):
            policy(text)


def test_subtables_and_policies_per_queue(said):
    table = {"queue-policy": "easy", "queue-params": {"queue-depth": 8192}, "queue-policy-per-queue": "b:fcfs"}
    policies = start(said, {QMANAGER: table, "queues": {"b": {}, "a": {}}}).queue_policies
    assert [(name, *policy[:2]) for name, policy in policies.items()] == [("a", "easy", 8192), ("b", "fcfs", 8192)]


def test_environment_overrides_the_table_only_at_the_start(said, monkeypatch):
    monkeypatch.setenv("FLUXION_RESOURCE_OPTIONS", "policy=high")
    config = {RESOURCE: {"match-policy": "low"}}
    assert start(said, config).match_policy.name == "high"
    assert start(said, config, reloaded(RESOURCE, {})).match_policy.name == "low"


def test_error_names_the_variable(said, monkeypatch):
    monkeypatch.setenv("FLUXION_QMANAGER_OPTIONS", "easy")
    with pytest.raises(FluxError, match="with FLUXION_QMANAGER_OPTIONS: expected NAME=VALUE, got 'easy'"):
        start(said, {})


@pytest.mark.parametrize(("scheduler", "count"), [("", 1), ("simple", 0), ("fluxion", 0)])
def test_variable_is_reported_if_no_scheduler_was_chosen(said, monkeypatch, scheduler, count):
    monkeypatch.setenv("FLUXION_RESOURCE_OPTIONS", "policy=high")
    monkeypatch.setenv(VARIABLE, scheduler)
    check_start(lambda name: None, {})
    assert sum("set scheduler=fluxion" in report for report in said) == count
