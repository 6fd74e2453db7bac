"""Limits on what comes from outside, checked before anything is expanded.

In Flux's protocols, short texts can stand for large things: ``0-1048575`` is a set of a million ids, and ``{"total":
4611686018427387904}`` a job with that many tasks. So decoders compare such a number with a limit of this module
before they expand it. Each limit has one meaning and one name. The limits are far above what today's machines need,
and low enough that one message costs a broker only some milliseconds and megabytes.

What a broker holds for its clients is limited as well: requests, subscriptions, and bytes that nobody reads.

flux-core has few such limits: it trusts its users. Errors name the value and the limit.
"""

from __future__ import annotations

from pytest_flux.protocol.errors import ProtocolError

MAX_IDS = 1 << 20
"""Ids in one set of ids, once it is expanded."""

MAX_HOSTS = 1 << 20
"""Names in one list of hosts, once it is expanded: flux-core's limit for a range."""

MAX_NODES = 1 << 17
"""Ranks in a resource set, and hosts in a ``[resource.config]``. An instance with that many needs 100 MB."""

MAX_CORES = 1 << 16
"""Limit for the ids of a node's cores and gpus: all ids must be smaller."""

MAX_RESOURCE_BITS = 1 << 26
"""Sum over all ranks of a resource set: the largest id of a core or gpu of each rank."""

MAX_RESOURCE_DEPTH = 16
"""Levels of resources in a jobspec. flux-core's scheduler has such a limit; its validator has none."""

MAX_TREE_DEPTH = 200
"""Levels of directories in the key-value store. Only damaged or malicious trees are deeper."""

TOO_DEEP = f"directories are nested too deeply, more than {MAX_TREE_DEPTH} levels"

MAX_STEPS = 1 << 17
"""Steps of a transaction: the names in all its keys, plus the entries of directories that it puts."""

MAX_TASKS = 1 << 14
"""Tasks of one job. All of them run on this machine."""

MAX_CONDENSED_TASKS = 1 << 21
"""Tasks of one job on fake nodes if only a few of them get a process."""

MAX_FAKE_TASKS = 1 << 10
"""Real tasks that run on the fake nodes of an instance at the same time."""

MAX_FAKE_BROKERS = 1 << 7
"""Brokers of nested instances that run on the fake nodes of an instance at the same time. Each needs about 20 MB."""

MAX_SHELLS = 1 << 14
"""Shells of one job. Each has at least one task."""

MAX_PMI = 8 << 20
"""Bytes that the tasks of a program may put into its PMI key-value space, with some overhead for each entry.

The PMI servers of a program exchange their entries in one message. Each server may fill a share of it, by the number
of its tasks.
"""

LEAST_PMI = 1 << 18
"""The smallest share of MAX_PMI that a server gets, however few tasks it has."""

MAX_DEPENDENCIES = 2048
"""Dependencies of one job."""

MAX_FILES = 1 << 10
"""Files in a jobspec. The broker writes them to disk before the job starts."""

MAX_CONSTRAINT_DEPTH = 32
"""Levels of operators in a constraint."""

MAX_CONSTRAINT_TERMS = 256
"""Operators in a constraint, each of which is evaluated for each node or job."""

MAX_CONSTRAINT_VALUES = 1 << 13
"""Properties, hosts and ranges in all terms of a constraint. A range counts once, however many names it has."""

MAX_PARENTHESES = 100
"""Levels of parentheses in the text form of a constraint."""

MAX_PARTS = 1 << 12
"""Parts of a message. Most are routes, one for each hop; each byte of a hostile message could be one."""

MAX_JSON = 1 << 27
"""Bytes that a JSON text may need in memory, besides its strings, once it is expanded."""

MAX_INPUT = 255 << 20
"""Bytes of a file, or of stdin, that a command reads whole. No more would fit into the payload of a message."""

MAX_CONFIG_FILE = 64 << 20
"""Bytes of a file with a configuration or with resources."""

MAX_SITE_BYTES = 16 << 20
"""Bytes of all files of a site, without Fluxion's graph. An R that lists each of 16,384 nodes takes 2 MiB."""

MAX_SITE_GRAPH = 256 << 20
"""Bytes of a site's file that contains Fluxion's graph. The R of 11,000 nodes with 96 cores takes 170 MiB."""

MAX_SITE_TOML = 2 << 20
"""Characters of a site's TOML, which is slow to parse: 128 for each of 16,384 nodes. Sites use ranges instead."""

MAX_SITE_VALUES = 1 << 18
"""Values in the files of a site: 16 for each of 16,384 nodes."""

MAX_SITE_KEYS = 1 << 12
"""Keys of one table in a site's configuration. Each is compared with the valid ones, to find misspellings."""

MAX_CONFIG_DEPTH = 64
"""Levels of tables and arrays in the files of a site."""

MAX_SITE_DOCUMENTS = 1 << 10
"""TOML files and JSON values that describe one site."""

MAX_BANKS = 1 << 10
"""Banks of the user, queues with limits for banks, and names in one list of a bank."""

MAX_SITE_BANKS = 1 << 14
"""Banks, and projects, of all users of a site."""

MAX_TRACE_LINE = 4 << 20
"""Characters in one line of a trace. Only sacct's submit line comes near that."""

MAX_TRACE_JOB_LIST = 1 << 30
"""Characters in the single line that ``flux jobs --json`` prints, as a trace. That is over a million jobs."""

MAX_TEMPLATE = 1 << 20
"""Characters of a template (``{{id}}``) once its tags are filled in."""

MAX_FIELD_WIDTH = 1 << 16
"""Width and precision of a field in an output format."""


# -- what a broker holds for its clients and neighbours

UNREAD_IN_MEMORY = 2 << 20
"""Bytes that a broker keeps in memory for a peer that does not read them. Further ones go to a file."""

UNREAD_ON_FULL_DISK = 256 << 20
"""Further bytes that a broker keeps in memory for such a peer while the file cannot grow."""

UNREAD_OF_CLIENT = 1 << 30
"""Bytes that one client may leave unread. It is cut off when it leaves more."""

UNREAD_OF_CLIENTS = 2 << 30
"""Bytes that all clients of a broker together may leave unread. The one that leaves most is cut off."""

UNREAD_OF_PEER = 1 << 40
"""Bytes that a neighbour may leave unread. It is so large that slowness alone never cuts a link."""

UNFINISHED_OF_CLIENTS = 320 << 20
"""Bytes of unfinished messages of all clients. The client with the longest is cut off when there are more.

The limit leaves room for one message of the greatest length (framing.MAX_MESSAGE), and some smaller ones.
"""

OPEN_REQUESTS_OF_CLIENT = 1 << 16
"""Requests of one client that may be unanswered at a time. Further ones are refused."""

OPEN_REQUESTS_OF_CLIENTS = 1 << 17
"""Unanswered requests of all clients of a broker. Beyond it, clients with few (FEW_OPEN_REQUESTS) are still served.
"""

FEW_OPEN_REQUESTS = 1 << 10
"""Unanswered requests that each client may always have, however many the other clients have."""

MAX_WAITING = 1 << 11
"""Bytes in the payload of a request that waits for an event. A broker may hold many such requests."""

MAX_NAME = 1 << 10
"""Bytes of a topic, of a service's name, or of a route's identifier that a client sends."""

NAMES_OF_CLIENT = 4 << 20
"""Bytes of the names that a broker remembers for one client, with some overhead for each.

These are the topics that the client subscribes to, and the services that it provides or has asked. Further ones are
refused.
"""

SUBSCRIPTIONS_OF_CLIENT = 1 << 12
"""Topics that one client may subscribe to. Further ones are refused."""


class LimitError(ProtocolError):
    """Input that is well formed, but too large."""


def check_limit(what: str, value: int, limit: int) -> None:
    """Raise LimitError, which names value and limit, if the value exceeds the limit."""
    if value > limit:
        raise LimitError(f"{what}: {_short(value)} exceeds the limit of {limit}")


def limit_note(error: Exception) -> str:
    """The suffix for a message of flux-core that replaces ``error``. It is empty unless a limit was exceeded."""
    return f" ({error.what})" if isinstance(error, LimitError) else ""


def _short(value: int) -> str:
    """A number as text. For a very large one, the text only gives its size in bits."""
    return str(value) if value.bit_length() <= 128 else f"a number of {value.bit_length()} bits"


class Budget:
    """Counts one kind of thing across all parts of a message, against one limit."""

    __slots__ = ("_limit", "_what", "spent")

    def __init__(self, what: str, limit: int) -> None:
        self.spent = 0
        self._what = what
        self._limit = limit

    def spend(self, count: int = 1) -> None:
        """Add ``count`` to the total. If it exceeds the limit, raise ProtocolError, which names total and limit."""
        self.spent += count
        check_limit(self._what, self.spent, self._limit)
