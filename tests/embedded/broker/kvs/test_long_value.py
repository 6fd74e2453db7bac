"""Values with many parts are stored exactly as short ones are, and appending does not rewrite them."""

import hashlib
import json
import random

import pytest

from pytest_flux.embedded.broker.kvs import APPEND, Kvs, Op, content_store, put_op
from pytest_flux.embedded.broker.kvs.content_store import ContentStore
from pytest_flux.embedded.broker.kvs.long_value import LONG
from pytest_flux.embedded.broker.kvs.tree import TREEOBJ
from pytest_flux.protocol import treeobj
from pytest_flux.protocol.errors import FluxError
from pytest_flux.protocol.kvs_tree import walk
from pytest_flux.reactor.reactor import Reactor


@pytest.fixture
def open_kvs(tmp_path):
    """Open the KVS of one statedir, after closing the previous one."""
    reactor, opened = Reactor(), []

    def close():
        while opened:
            kvs = opened.pop()
            kvs.close()
            kvs.content.close()

    def reopen():
        close()
        content = ContentStore(reactor, str(tmp_path), "sha1", volatile=False, report_error=pytest.fail)
        opened.append(Kvs(reactor, content, lambda topic, payload: None, pytest.fail))
        return opened[0]

    yield reopen
    close()
    reactor.close()


def append_op(key, text):
    return Op(key, treeobj.val(text.encode()), APPEND)


def commit(kvs, *ops):
    """Return the new root."""
    kvs.commit(ops)
    kvs.settle()
    return kvs.namespace("primary").ref


def append_lines(kvs, key, count):
    """Return the root after each line."""
    return [commit(kvs, append_op(key, f"{number}\n")) for number in range(count)]


def lines(count):
    return "".join(f"{number}\n" for number in range(count)).encode()


def stored_values(kvs, root):
    """All values below a root, read from blobs whose hashes are checked."""

    def load(ref):
        blob = kvs.tree.load(ref)
        assert ref == "sha1-" + hashlib.sha1(blob, usedforsecurity=False).hexdigest()
        return blob

    return {
        ".".join(found.path): b"".join(found.blobs) if found.blobs else found.entry.value()
        for found in walk(load, root)
        if found.entry.type in (treeobj.VAL, treeobj.VALREF)
    }


@pytest.mark.parametrize("neighbours", [0, 300])
def test_random_changes_give_the_right_values_and_hashes(open_kvs, neighbours):
    kvs, choose = open_kvs(), random.Random(0).choice
    keys = ["d.a", "d.m", "d.z", "top"]
    expected = {f"d.n{number}": b"x" for number in range(neighbours)}
    commit(kvs, *(put_op(key, value) for key, value in expected.items()))
    for key in keys:
        commit(kvs, *(append_op(key, "-") for _ in range(LONG - 3)))
        expected[key] = b"-" * (LONG - 3)
    for step in range(100):
        key, other, kind = choose(keys), choose(keys), choose(["append"] * 8 + ["copy", "put"])
        if kind == "append":
            root = commit(kvs, append_op(key, f"{step},"))
            expected[key] += b"%d," % step
        elif kind == "copy":
            root = commit(kvs, Op(key, kvs.entry(other, TREEOBJ)))
            expected[key] = expected[other]
        else:
            root = commit(kvs, put_op("d.b", str(step)))
            expected["d.b"] = b"%d" % step
        assert stored_values(kvs, root) == expected


def test_each_append_stays_a_part_of_its_own(open_kvs):
    kvs = open_kvs()
    append_lines(kvs, "log", 2 * LONG)
    expected = treeobj.valref([kvs.tree.store(b"%d\n" % number) for number in range(2 * LONG)])
    found = kvs.entry("log", TREEOBJ)
    assert (found, found.encode(), found.json()) == (expected, expected.encode(), expected.json())


def test_a_failed_commit_leaves_no_part_behind(open_kvs):
    kvs = open_kvs()
    append_lines(kvs, "log", 2 * LONG)
    # A name that is not Unicode is only noticed when the directory is stored.
    commit(kvs, append_op("log", "lost"), put_op("\udc80", "x"))
    root = commit(kvs, append_op("log", "end"))
    assert stored_values(kvs, root) == {"log": lines(2 * LONG) + b"end"}


def test_recent_roots_can_still_be_read(open_kvs):
    kvs = open_kvs()
    roots = append_lines(kvs, "a.log", 3 * LONG)
    kvs.content.forget()
    for count in range(1, 3 * LONG, 19):
        assert stored_values(kvs, roots[count - 1]) == {"a.log": lines(count)}


def test_a_restart_finds_the_value_and_a_copy_of_an_earlier_root(open_kvs):
    kvs = open_kvs()
    roots = append_lines(kvs, "a.log", 3 * LONG)
    kvs.content.flush()
    commit(kvs, Op("copy", treeobj.dirref(roots[2 * LONG - 1])))
    kvs = open_kvs()
    root = commit(kvs, append_op("a.log", "end"))
    assert stored_values(kvs, root) == {"a.log": lines(3 * LONG) + b"end", "copy.a.log": lines(2 * LONG)}


def test_only_a_limited_number_of_replaced_versions_stays_in_memory(open_kvs, monkeypatch):
    monkeypatch.setattr(content_store, "_SUPERSEDED_SMALL", 10)
    kvs = open_kvs()
    roots = append_lines(kvs, "log", 2 * LONG)
    assert kvs.tree.load(roots[-11])
    with pytest.raises(FluxError):
        kvs.tree.load(roots[-12])


def test_a_snapshot_survives_later_appends_and_a_restart(flux_instance_factory, tmp_path):
    with flux_instance_factory(broker="embedded", statedir=tmp_path) as first:
        for number in range(2 * LONG):
            first.kvs.append("a.log", f"{number}\n")
        snapshot = first.kvs.lookup("a", TREEOBJ).get()["val"]
        first.kvs.append("a.log", "later")
    with flux_instance_factory(broker="embedded", statedir=tmp_path) as second:
        found = second.run(["flux", "kvs", "get", "--raw", "--at", json.dumps(snapshot), "log"])
    assert found.stdout.encode() == lines(2 * LONG)


def test_what_is_written_does_not_grow_with_the_value(open_kvs):
    kvs = open_kvs()
    append_lines(kvs, "log", 2 * LONG)
    kvs.content.flush()
    append_lines(kvs, "log", 100)
    assert kvs.content.dirty_bytes == len(lines(100))
