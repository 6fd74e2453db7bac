"""The manual states the value of every limit that can reject a user's input, and so do the errors."""

import re
from pathlib import Path

import pytest

import pytest_flux
from pytest_flux.embedded.commands.flux import main
from pytest_flux.protocol import limits

PAGE = Path(__file__).parents[2] / "docs/limits.rst"
UNITS = {"": 1, "KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
NEVER_REJECT = {"UNREAD_IN_MEMORY", "UNREAD_OF_PEER"}
# The words with which the page states each limit. Many share a value, so the value alone proves nothing.
STATEMENTS = {
    "MAX_IDS": "can contain {} ids",
    "MAX_HOSTS": "A hostlist can contain {} names",
    "MAX_NODES": "An instance can have {} nodes",
    "MAX_CORES": "A node can have {} cores",
    "MAX_RESOURCE_BITS": "All nodes together can have {} cores",
    "MAX_RESOURCE_DEPTH": "{} levels of resources",
    "MAX_TREE_DEPTH": "KVS can be nested {} levels",
    "MAX_STEPS": "KVS transaction can have {} components",
    "MAX_TASKS": "A job can have {} tasks",
    "MAX_CONDENSED_TASKS": "on fake nodes can have {} tasks",
    "MAX_FAKE_TASKS": "{} task processes",
    "MAX_FAKE_BROKERS": "{} brokers for batch jobs",
    "MAX_SHELLS": "{} tasks, and as many job shells",
    "MAX_PMI": "{} of keys and values through PMI",
    "LEAST_PMI": "each node can use at least {}",
    "MAX_DEPENDENCIES": "{} dependencies",
    "MAX_FILES": "{} attached files",
    "MAX_CONSTRAINT_DEPTH": "operators in {} levels",
    "MAX_CONSTRAINT_TERMS": "{} operators",
    "MAX_CONSTRAINT_VALUES": "levels, {} values",
    "MAX_PARENTHESES": "{} levels of parentheses",
    "MAX_PARTS": "long and have {} parts",
    "MAX_JSON": "JSON document can take {}",
    "MAX_INPUT": "``--add-file``, can be {}",
    "MAX_CONFIG_FILE": "``resource.path``, can be {}",
    "MAX_SITE_BYTES": "All files together can be {}",
    "MAX_SITE_GRAPH": "this graph can be {}",
    "MAX_SITE_TOML": "TOML files can contain {} characters",
    "MAX_SITE_VALUES": "configuration can have {} values",
    "MAX_SITE_KEYS": "{} keys in one table",
    "MAX_CONFIG_DEPTH": "{} levels of nesting",
    "MAX_SITE_DOCUMENTS": "{} documents",
    "MAX_BANKS": "You can have {} `banks",
    "MAX_SITE_BANKS": "The whole site can have {} banks",
    "MAX_TRACE_LINE": "`job trace <replay.rst>`_ can be {}",
    "MAX_TRACE_JOB_LIST": "a single line, can be {}",
    "MAX_TEMPLATE": "can expand to {} characters",
    "MAX_FIELD_WIDTH": "{} characters wide",
    "UNREAD_ON_FULL_DISK": "({} while the disk is full)",
    "UNREAD_OF_CLIENT": "{} of messages that it has not read",
    "UNREAD_OF_CLIENTS": "{} of unread messages",
    "UNFINISHED_OF_CLIENTS": "{} of messages that they have only partly sent",
    "OPEN_REQUESTS_OF_CLIENT": "One client can have {} unanswered requests",
    "OPEN_REQUESTS_OF_CLIENTS": "together can have {} unanswered requests",
    "FEW_OPEN_REQUESTS": "each client can still have {}",
    "MAX_WAITING": "only {} bytes if the broker has to keep",
    "MAX_NAME": "route can be {} bytes",
    "NAMES_OF_CLIENT": "{} of subscribed topics",
    "SUBSCRIPTIONS_OF_CLIENT": "{} event subscriptions",
}


def test_every_limit_has_a_statement():
    assert {name for name, value in vars(limits).items() if type(value) is int} - NEVER_REJECT == set(STATEMENTS)


@pytest.mark.parametrize("name", STATEMENTS)
def test_the_manual_states_the_limit(name):
    page = " ".join(PAGE.read_text(encoding="utf-8").split())
    before, after = map(re.escape, STATEMENTS[name].split("{}"))
    found = re.findall(rf"{before}(\d+(?:,\d+)*)(?: ([KMG]iB))?{after}", page)
    assert [int(number.replace(",", "")) * UNITS[unit] for number, unit in found] == [getattr(limits, name)]


@pytest.mark.parametrize(
    ("entry", "limit"),
    [
        ('hosts = "n1"\ncores = "0-70000"', "65535"),
        ('hosts = "n1"\ncores = "0"\ngpus = "70000"', "65535"),
        (f'hosts = "{"n" * 300}"\ncores = "0"', "255 characters"),
    ],
    ids=["cores", "gpus", "host name"],
)
def test_the_error_about_a_site_names_the_limit(entry, limit, tmp_path):
    (tmp_path / "site.toml").write_text(f"[[resource.config]]\n{entry}\n")
    with pytest.raises(pytest_flux.PytestFluxError, match=limit):
        pytest_flux.start(broker="embedded", cluster=tmp_path / "site.toml")


def test_the_error_of_a_command_names_the_limit(monkeypatch, capfd):
    commands = {
        "R encode -r 0-200000": "limit of 131072",
        "R encode -H n[1-200000]": "limit of 131072",
        "hostlist n[1-2000000]": "limit of 1048576",
        "submit --cc=1-2000000 true": "limit of 1048576",
        "exec -r 0-2000000 true": "limit of 1048576",
        f"kvs put {'a.' * 210}b=1": "more than 200 levels",
        # Malformed input keeps the message of flux-core.
        "R encode -r 1-0": "Failed to decode ranks='1-0' as idset\n",
    }
    with pytest_flux.start(broker="embedded") as flux:
        monkeypatch.setenv("FLUX_URI", flux.uri)
        for command, text in commands.items():
            assert main(command.split()) == 1
            assert text in capfd.readouterr().err
