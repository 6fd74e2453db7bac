"""What a broker decides about a guest's requests, and a guest's environment, without a broker."""

import os
from types import SimpleNamespace
from unittest import mock

import pytest

from pytest_flux import FluxError
from pytest_flux.embedded.broker.core import owner_rights
from pytest_flux.embedded.broker.core.attributes import Attributes
from pytest_flux.embedded.broker.guests import login, role
from pytest_flux.environment import fake_node, login_node, login_shell
from pytest_flux.launcher import role as launcher_role
from pytest_flux.launcher.spec import LaunchSpec
from pytest_flux.protocol.message import (
    FLAG_NORESPONSE,
    FLAG_STREAMING,
    FLAG_UPSTREAM,
    NODEID_ANY,
    REQUEST,
    ROLE_OWNER,
    ROLE_USER,
    ROLE_WATCHED,
    Message,
    encode_json,
)

PROCESS, PARENT = 1 << 30, 1 << 29
"""Process ids that no system gives out."""


def request(topic, rank=NODEID_ANY, *, flags=0, rolemask=ROLE_USER, sender=None, **payload):
    userid = os.getuid() if sender is None else sender
    return Message(REQUEST, topic, encode_json(payload), aux1=rank, flags=flags, rolemask=rolemask, userid=userid)


def attributes_with(values):
    attributes = Attributes()
    for name, value in values.items():
        attributes.correct(name, value)
    return attributes


@pytest.fixture
def site(monkeypatch):
    """The broker of a site. ``environments`` and ``tasks`` say on which nodes processes run."""
    router = mock.Mock(size=1, rank=0, powered_off=set())
    site = SimpleNamespace(environments={}, tasks={}, exclude="0-1", router=router)
    parents = {PROCESS: PARENT, PARENT: os.getpid(), os.getpid(): 1}
    table = SimpleNamespace(environment_of=lambda pid: site.environments.get(pid, b""), parent_of=parents.get)
    monkeypatch.setattr(login, "process_table", table)
    attributes = attributes_with({"hostlist": "head,login,n[2-3]", "rank": "0", "size": "1", "hostname": "here"})

    def ask(message):
        """The answer of the login node, or None if it leaves the request to the service."""
        site.router.respond.reset_mock()
        node = login.LoginNode(attributes, {"resource": {"exclude": site.exclude}}, site.router, site.tasks.get)
        assert node.intercept(message, PROCESS) == site.router.respond.called
        return site.router.respond.call_args.args[0].json() if site.router.respond.called else None

    site.ask = ask
    return site


def on_host(host):
    return f"{fake_node.HOST}={host}\0A=1\0".encode()


@pytest.mark.parametrize(
    ("environments", "tasks", "host"),
    [
        ({}, {}, "login"),
        ({PARENT: on_host("n3")}, {}, "n3"),
        ({PROCESS: on_host("elsewhere")}, {PARENT: 2}, "login"),
        ({}, {PARENT: 2}, "n2"),
        ({os.getpid(): on_host("n3")}, {}, "login"),
    ],
)
def test_the_node_of_a_process(site, environments, tasks, host):
    site.environments, site.tasks = environments, tasks
    assert site.ask(request("attr.get", name="hostname"))["value"] == host


def test_attributes_of_other_ranks(site):
    answers = [site.ask(request("attr.get", rank, name="hostname")) for rank in (0, 3, 4)]
    assert [answer and answer["value"] for answer in answers] == ["head", "n3", None]
    assert site.ask(request("attr.get", name="hostlist")) is site.ask(request("attr.get")) is None
    site.exclude = "4"
    assert [site.ask(request("attr.get", name=name))["value"] for name in ("hostname", "rank")] == ["login1", "0"]
    site.router.rank = 1
    assert site.ask(request("attr.get", name="rank")) is None


def test_all_nodes_are_online_if_one_broker_serves_them(site):
    assert site.ask(request("groups.get", name="broker.online")) == {"members": "0-3"}
    assert site.ask(request("groups.get", name="other")) is None
    assert site.ask(request("groups.get", name="broker.online", flags=FLAG_STREAMING)) is None
    site.router.size = 2
    assert site.ask(request("groups.get", name="broker.online")) is None


def test_modules_of_rank_0_are_hidden_on_other_nodes(site):
    listing = request("", mods=[{"name": "job-manager"}, {"name": "kvs"}])
    site.router.rpc.side_effect = lambda _, __, answered: answered(listing)
    answers = [site.ask(request("module.list", rank)) for rank in (NODEID_ANY, 3, 0, 4)]
    assert answers == [{"mods": [{"name": "kvs"}]}] * 2 + [None] * 2
    site.router.size = 2
    assert site.ask(request("module.list")) is None


@pytest.mark.parametrize(
    ("topic", "rank", "is_redirected"),
    [("a.b", 0, False), ("a.b", 1, True), ("a.b", 3, True), ("a.b", 4, False), ("1-shell-2.rexec", 3, False)],
)
def test_rank_0_serves_fake_nodes(site, topic, rank, is_redirected):
    message = request(topic, rank, flags=FLAG_UPSTREAM)
    site.ask(message)
    assert (message.nodeid, message.flags) == ((0, 0) if is_redirected else (rank, FLAG_UPSTREAM))


def make_role(mode, config=None):
    attributes = attributes_with({"guests.mode": mode, "local-uri": "local:///run/local-0", "hostlist": "login"})
    return role.Role(attributes, {} if config is None else config, mock.Mock(size=1), {}.get)


@pytest.mark.parametrize(
    ("mode", "access", "words"),
    [("other", {}, "invalid guests.mode"), ("enforce", {"allow-guest-user": False}, "mutually")],
)
def test_invalid_settings_of_a_role(mode, access, words):
    with pytest.raises(FluxError, match=words):
        make_role(mode, {"access": access})


def test_the_fictitious_owner_is_never_the_user(monkeypatch):
    monkeypatch.setattr(role, "OWNER_ID", os.getuid())
    attributes = attributes_with({"guests.mode": "enforce"})
    role.Role(attributes, {}, mock.Mock(), {}.get)
    assert attributes.get("security.owner") == str(os.getuid() + 1)


def test_a_watched_owner_keeps_its_environment_and_configuration():
    config = {}
    watching = make_role("report", config)
    assert (config, watching.site_environ()) == ({}, {})
    assert watching.user_environ({}) == {"FLUX_URI": "local:///run/local-0"}


@pytest.mark.parametrize(
    ("message", "is_owner"),
    [
        (request("clock.now"), True),
        (request("log.dmesg"), False),
        (request("clock.now", sender=os.getuid() + 1), False),
    ],
)
def test_only_the_users_controls_get_the_owners_role(message, is_owner):
    make_role("enforce").intercept(message, PROCESS)
    assert bool(message.rolemask & ROLE_OWNER) == is_owner


def test_the_connector_checks_only_the_registration_of_services(capfd):
    for topic, rolemask in (
        ("service.add", ROLE_USER),
        ("job-manager.killall", ROLE_WATCHED),
        ("service.add", ROLE_WATCHED),
    ):
        make_role("report").intercept(request(topic, rolemask=rolemask, service="a"), PROCESS)
    assert capfd.readouterr().err == f"{login_node.NEEDS_OWNER}registering a service\n"


@pytest.mark.parametrize(
    ("message", "is_for_owner", "report"),
    [
        (request("a.b"), True, "the request a.b"),
        (request("rexec.write", flags=FLAG_NORESPONSE), True, None),
        (request("job-ingest.submit", urgency=16), False, None),
        (request("job-ingest.submit", urgency="high"), False, None),
        (request("job-manager.killall", userid=os.getuid()), False, None),
        (request("service.add", service=f"{os.getuid()}-a"), False, None),
        (request("kvs.lookup", namespace="job-1"), False, None),
    ],
)
def test_requests_near_the_limits_of_a_guest(capfd, message, is_for_owner, report):
    owner_rights.check_request(message, is_for_owner=is_for_owner)
    assert capfd.readouterr().err == (f"{login_node.NEEDS_OWNER}{report}\n" if report else "")


def test_reports_are_only_for_the_instances_of_fixtures():
    specs = LaunchSpec(), LaunchSpec(setattrs=("broker.rc2_none=1",))
    assert [launcher_role.role_options(spec, {}) for spec in specs] == [[], ["-Sguests.mode=report"]]


def test_logging_in_and_out():
    environ = {
        "FLUX_URI": "a",
        "FLUX_TASK_RANK": "0",
        "FLUX_KVS_NAMESPACE": "a",
        "FLUX_OTHER": "1",
        "PATH": "/missing",
    }
    inside = {login_node.SYSTEM_URI: "uri", login_node.HOST: "login"}
    real = login_node.log_in(environ, {**inside, login_node.IS_REAL: "1"})
    assert real == {"FLUX_OTHER": "1", "PATH": "/missing", login_node.SYSTEM_URI: "uri"}
    fake = login_node.log_in(environ, inside)
    assert (fake["HOSTNAME"], fake[login_node.RETRIES], fake["BASH_ENV"]) == (
        "login",
        login_node.BLOCKED,
        login_shell.SCRIPT,
    )
    login_node.log_out(fake)
    assert (fake["HOSTNAME"], fake.keys() & {login_node.RETRIES, fake_node.HOST}) == (os.uname().nodename, set())
    own = {login_node.RETRIES: login_node.BLOCKED, "HOSTNAME": "mine"}
    login_node.log_out(own)
    assert own == {"HOSTNAME": "mine"}
    own[login_node.RETRIES] = "3"
    login_node.unblock(own)
    assert own[login_node.RETRIES] == "3"


@pytest.mark.parametrize("original", [{}, {"BASH_ENV": "mine"}])
def test_the_users_bash_env_comes_back(original):
    environ = dict(original)
    for directories in ["/a"], ["/a", "/b"]:
        login_shell.keep_directories(environ, directories)
        assert (environ["BASH_ENV"], login_shell.kept_directories(environ)) == (login_shell.SCRIPT, directories)
    login_shell.keep_directories(environ, [])
    assert environ == original
