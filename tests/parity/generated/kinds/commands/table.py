"""The commands to generate, and the values of their options and arguments."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from pytest_flux.embedded.commands.resource import queue, resource
from tests.parity.generated.kinds.commands.formats import JOB_FIELDS, Formats
from tests.parity.generated.kinds.commands.output import ANY_ORDER, ONLY_CODE


class Values(NamedTuple):
    """Alternatives in the shell's syntax, separated by ``|``. The doubtful ones are borderline or wrong."""

    valid: str
    doubtful: str = ""


class Row(NamedTuple):
    """A command, with the values of each of its arguments."""

    name: str
    arguments: Sequence[Values] = ()
    weight: float = 1
    values: Mapping[str, Values] = {}
    """The values of options, where ``VALUES`` does not fit."""
    formats: Formats | None = None
    always: str = ""
    """Options that every line has."""
    omitted: str = ""
    """The names of options that no line has."""
    varying: str = ""
    """The names of options that make the output vary."""
    note: str = ""
    before: str = ""
    after: str = ""
    """Commands that show the line's effect, and undo it."""


ANY_VALUE = Values("1|2", "0|-1|x|''|1.5")
_NOTHING = Values("", "extra")
_COUNT = Values("1|2|3|100", "0|-1|x|''|1.5|1k|+2|02")
_RANK = Values("0|1|2|3", "4|-1|x|''|0-1|node1|01")
_RANKS = Values("0|1|2-3|0,3|0-3|'[1-2]'", "4|2-9|3,1|3-1|1,|-1|''|all|01|'0 1'")
_TARGETS = Values(
    f"{_RANKS.valid}|node1|'node[0-2]'|node3,node0", f"{_RANKS.doubtful}|node9|'node[2-5]'|'node[1'|1,node2"
)
_QUEUE = Values("batch|debug|quick", "nope|''|Batch|batch,debug")
_QUEUES = Values("batch|debug|quick|batch,debug|quick,batch", "nope|''|batch,nope|batch,|batch,batch|all")
_NO_JOB = "12345|f1|0|x|''|-1|1.5|0x10"
_ENDED = Values("@done|@failed|@timeout|@canceled", _NO_JOB)
_JOB = Values(f"{_ENDED.valid}|@running|@held|@dependent|@waiting", _NO_JOB)
_DURATION = Values("100|2m|90.5s|1h|inf", "x|''|-1|1:00|'1 m'|5min")
_STATES = Values(
    "pending|running|inactive|active|depend|sched|run|cleanup|priority|pending,running|RUN|sched,inactive",
    "PD|R|D|all|new|done|''|run,|'run sched'|failed",
)
_RESOURCE_STATES = Values("up|down|allocated|free|all|free,down|up,allocated", "idle|drain|''|free,|FREE|free,free")
_NAMESPACE = Values("primary", "nope|''")
_KEY = Values(
    "data.a|data.text|data.dir.b|data.json|data.link|data.log|data.dir.deep.c|data.dir|data",
    "data.none|data.a.b|data.|.data.a|data..a|''|data/a|data.dir.",
)
_DIRECTORY = Values("data|data.dir|data.dir.deep|data.dir data.dir.deep", "data.a|data.link|data.none|data.dir.|''")
_WORK = Values("work.new|work.a|work.dir.b|work.x.y|work.dir", "work.a.b|work.link|work.|work..z|work.log|''")
_EVENT = Values("submit|validate|depend", "nope|''|SUBMIT")
_HOSTS = Values(
    "'a[1-3]'|a2,b1|'a[01-04]'|a3,a1,a3|instance|avail|@done|@running|'node[1-2]'|b",
    "'a[3-1]'|'a[1'|''|local|@held|-|stdin|'a[1-2]b[1-2]'|a,,b|'a[1,01]'|'a b'",
)
_PATTERN = Values("done|ing|^d|'.*'|name:held|@done..@running|@done..@waiting ed", "'('|'*'|''|nope|a b||1..x")

VALUES = {
    "color": Values("never|always|auto", "yes|''|NEVER"),
    "count": _COUNT,
    "filter": Values(
        f"{_STATES.valid}|completed|failed|canceled|timeout|failed,run", f"{_STATES.doubtful}|cancelled|CD"
    ),
    "format": Values("default|long", "help|nope|''|id|get-config=default"),
    "include": _TARGETS,
    "message": Values("why|'two words'", "''"),
    "name": Values("done|running|held", "nope|''|'d*'|done,held"),
    "namespace": _NAMESPACE,
    "src-namespace": _NAMESPACE,
    "dst-namespace": _NAMESPACE,
    "target-namespace": _NAMESPACE,
    "queue": _QUEUES,
    "rank": _RANK,
    "severity": Values("0|1|7", "8|-1|x|''"),
    "signal": Values("TERM|SIGUSR1|9|0", "term|NOPE|99|-1|''"),
    "since": Values("-1d|-5h|2020-01-01|yesterday|'2 days ago'|1000", "+1h|1h|tomorrow|x|''|-1|0|2020-13-01|-inf"),
    "states": _STATES,
    "time-format": Values("raw|iso|offset", "human|reltime|ISO|x|''"),
    "timeout": _DURATION,
    "user": Values("all|$(id -un)|$(id -u)|54321", "nobody-here|''|-1|ALL"),
    "width": Values("20|40|200", "0|1|-1|x|''"),
}

_JOB_FORMATS = Formats(JOB_FIELDS, "name")
_EVENT_FORMATS = {"format": Values("text|json", "JSON|x|''")}
_EVENTLOGS = {**_EVENT_FORMATS, "path": Values("eventlog", "exec|output|guest.exec.eventlog|nope|''|R")}
_CONTEXT = Values("urgency=16|flags=0|version=1", "urgency=1|urgency|=1|''|urgency=16.0|urgency='\"16\"'")
_IN_WORK = {
    "before": "flux kvs copy data work; ",
    "after": "flux kvs dir -R work; flux kvs unlink -Rf work",
    "varying": "sequence treeobj-root blobref",
    "note": ANY_ORDER,
}
_UNDRAIN = (
    "flux resource drain -no '{ranks} {state} {reason}'; "
    "flux resource undrain --force 0-3; flux resource drain 2 bad fan"
)
_RESTORE_QUEUES = "flux queue status; flux queue enable --all --quiet"
_RESTART_QUEUES = "flux queue status; flux queue start --quiet debug; flux queue start --quiet quick"
_IDLE_QUEUE = Values("debug|quick", "nope||debug,quick")
_ATTRIBUTE = Values(
    "size|rank|hostlist|instance-level|test.name|tbon.maxlevel|broker.quorum", "nope|''||jobid|size rank"
)
_MODULE = Values("kvs|job-manager|job-list|resource|content", "nope|''|")
_CONFIG_TYPE = Values("string|integer|real|boolean|object|array|any|fsd|fsd-integer|fsd-real", "int|bool|''|float")

ROWS = (
    Row(
        "jobs",
        [Values("|||||@done|@nested|@nested @held|@running @failed", f"{_NO_JOB}|@done 12345|@done @done")],
        weight=30,
        formats=_JOB_FORMATS,
        values={
            "format": Values("default|long|cute|deps|endreason", VALUES["format"].doubtful),
            "sort": Values("name|-id|t_submit|nnodes,-name|state|-priority|queue|result", "nope|''|name,|+name"),
            "level": Values("0|1", "-1|x"),
        },
    ),
    Row("jobs", weight=10, always="-a", formats=_JOB_FORMATS, omitted="format sort level"),
    Row("pgrep", [_PATTERN], weight=4, formats=_JOB_FORMATS, values={"format": Values("full|long|deps", "nope")}),
    Row("pkill", [Values("^done|^failed|nope|@done..@canceled", "'('||a b")], omitted="wait"),
    Row("cancel", [_ENDED], omitted="all"),
    Row("cancel", [Values(f"--all|{_JOB.valid}", f"|--all @held|{_NO_JOB}")], weight=2, always="--dry-run"),
    Row(
        "watch",
        [Values("@done|@failed|@canceled", _NO_JOB)],
        weight=2,
        omitted="active all filter since",
        note=ANY_ORDER,
    ),
    Row(
        "resource list",
        [_NOTHING],
        weight=10,
        formats=Formats(resource.LIST_HEADINGS, "state"),
        values={"states": _RESOURCE_STATES, "format": Values("default|rlist", VALUES["format"].doubtful)},
    ),
    Row(
        "resource status",
        [_NOTHING],
        weight=8,
        formats=Formats(resource.STATUS_HEADINGS, "state"),
        values={
            "states": Values(
                "all|avail|online|offline|exclude|drain|draining|drained|torpid|allocated|housekeeping|avail,drain",
                "up|free|help|''|avail,|ALL",
            )
        },
    ),
    Row("resource drain", weight=3, formats=Formats(resource.STATUS_HEADINGS, "state")),
    Row("resource drain", [_TARGETS, Values("|why|two words", "''|-- why|why -f")], weight=2, after=_UNDRAIN),
    Row("resource undrain", [Values("2|node2", f"|{_TARGETS.valid}|{_TARGETS.doubtful}"), _NOTHING], after=_UNDRAIN),
    Row("resource info", [_NOTHING], weight=3, values={"states": _RESOURCE_STATES}),
    Row("resource R", [_NOTHING], weight=3, values={"states": _RESOURCE_STATES}),
    Row("resource eventlog", weight=2, values=_EVENT_FORMATS, omitted="follow wait", note=ONLY_CODE),
    Row(
        "queue list",
        [_NOTHING],
        weight=10,
        formats=Formats(queue.HEADINGS, "queue"),
        values={"format": Values("default|policy|nodes", VALUES["format"].doubtful)},
    ),
    Row("queue status", [Values(f"|{_QUEUE.valid}", f"{_QUEUE.doubtful}|batch debug")], weight=2),
    Row("queue enable", [Values(f"|{_QUEUE.valid}", f"{_QUEUE.doubtful}|batch debug")]),
    Row("queue disable", [Values(f"|{_QUEUE.valid}", f"{_QUEUE.doubtful}|batch why")], after=_RESTORE_QUEUES),
    Row("queue start", [_IDLE_QUEUE], omitted="all"),
    Row("queue stop", [_IDLE_QUEUE], omitted="all", after=_RESTART_QUEUES),
    Row("queue idle", [Values("-t 0.1|--timeout=10ms", "-t x|-t -1|-t ''")], weight=0.5, omitted="timeout"),
    Row("queue drain", [Values("-t 0.1|--timeout=10ms", "-t x|-t -1|-t ''")], weight=0.5, omitted="timeout"),
    Row("job list", [_NOTHING]),
    Row("job list-inactive", [_NOTHING], values={"since": Values("0|1000", "x|-1|-1d|''")}),
    Row("job list-ids", [_JOB], values={"wait-state": Values("depend", "new|x|''")}),
    Row("job urgency", [_ENDED, Values("0|16|hold|default|expedite", "32|-1|x|")], weight=0.5),
    Row("job raise", [_ENDED, Values("|why")], weight=0.5, values={"type": Values("cancel|mine", "''|'a b'")}),
    Row("job raiseall", [Values("mine|cancel why", "|''|'a b'|a=b")], omitted="force"),
    Row("job kill", [_ENDED], weight=0.5),
    Row("job killall", [_NOTHING], omitted="force"),
    Row("job memo", [_ENDED, Values("a=1", "a|=1|")], weight=0.5),
    Row("job purge", [Values("", f"{_NO_JOB}|@running")], omitted="force", values={"age-limit": _DURATION}),
    Row(
        "job attach",
        [_ENDED],
        weight=2,
        omitted="debug",
        values={"wait-event": Values("finish|clean", "start|nope|''"), "stdin-ranks": _RANKS},
        note=ANY_ORDER,
    ),
    Row("job status", [_ENDED, Values("|@done|@failed", _NO_JOB)], weight=2),
    Row(
        "job id",
        [Values("1234567|ƒ2V|f2V|0x1f|0000.0001.0002.0003|1 2", "x|''|-1|1.5|ƒ0|18446744073709551616|010|' 1'")],
        weight=2,
        values={"to": Values("dec|kvs|hex|dothex|f58|f58plain|words|emoji", "DEC|x|''")},
    ),
    Row("job eventlog", [_JOB], weight=3, values=_EVENTLOGS, omitted="follow", varying="path human"),
    Row(
        "job wait-event",
        [_ENDED, _EVENT],
        weight=3,
        values={**_EVENTLOGS, "match-context": _CONTEXT},
        omitted="waitcreate",
        varying="path human",
    ),
    Row("job info", [_JOB, Values("R|jobspec|J|eventlog|guest.output", "nope||''|R jobspec")], note=ONLY_CODE),
    Row("job stats", [_NOTHING], weight=0.3, note=ONLY_CODE),
    Row("job namespace", [_JOB], weight=0.5),
    Row("job wait", [_ENDED], weight=0.5),
    Row(
        "job taskmap",
        [Values("@done|@failed|'[[0,2,2,1]]'|'[[0,2,1,2]]'|'0,1;2'|'(vector,(0,2,2))'", f"{_NO_JOB}|'[]'|@canceled")],
        weight=3,
        values={"to": Values("raw|pmi|multiline|hosts", "json|x|''")}
        | dict.fromkeys(("taskids", "ntasks", "nodeid", "hostname"), _RANK),
    ),
    Row("job timeleft", [Values("@running|@done|@held|", _NO_JOB)], note=ONLY_CODE),
    Row("job hostpids", [_ENDED], weight=0.3, values={"ranks": _RANKS}),
    Row("job last", [Values("|1|3|'[1:3]'|'[:2]'|'[::2]'|'[-1]'|100", "0|-1|x|''|1:3|'[99]'|'[1'|1 2|'[::0]'")]),
    Row(
        "hostlist",
        [_HOSTS, Values(f"||{_HOSTS.valid}", _HOSTS.doubtful)],
        weight=8,
        values={
            "delimiter": Values(",|' '|'\\n'", "''"),
            "nth": Values("0|1|-1|0-1|0,2", "9|-9|x|''|-0-1|1,0"),
            "find": Values("a1|a2,a3|node1", "zz|''|'a[1'"),
            "exclude": Values("a1|'a[1-2]'|0|1-2|node1", "9|zz|''|'a[1'"),
            "limit": _COUNT,
        },
    ),
    Row("kvs get", [_KEY], weight=3, omitted="waitcreate watch at", varying="treeobj", note=ANY_ORDER),
    Row("kvs dir", [_DIRECTORY], weight=2, omitted="at", note=ANY_ORDER),
    Row("kvs ls", [_DIRECTORY], weight=2),
    Row("kvs readlink", [Values("data.link", _KEY.valid)], omitted="at"),
    Row(
        "kvs put",
        [Values("work.n=1|work.a=2|work.x.y=|work.a=b=c work.b=1", "work.n|=1|work.a.b=1|work.dir=1|")],
        2,
        **_IN_WORK,
    ),
    Row("kvs unlink", [_WORK], 2, **_IN_WORK),
    Row("kvs mkdir", [_WORK], **_IN_WORK),
    Row("kvs link", [_KEY, _WORK], **_IN_WORK),
    Row("kvs copy", [_KEY, _WORK], **_IN_WORK),
    Row("kvs move", [_WORK, _WORK], **_IN_WORK),
    Row("kvs version", [_NOTHING], weight=0.3, note=ONLY_CODE),
    Row("kvs getroot", [_NOTHING], weight=0.5, note=ONLY_CODE),
    Row("kvs wait", [Values("0|1", "x|''|")], weight=0.3),
    Row("kvs eventlog get", [Values("data.log", _KEY.valid)], omitted="waitcreate watch"),
    Row(
        "kvs eventlog wait-event",
        [Values("data.log", "data.a|data.dir|data.none"), Values("first|second", "")],
        omitted="waitcreate",
    ),
    Row(
        "kvs eventlog append",
        [Values("work.log|work.new", "work.dir|''"), Values("third|third '{\"a\":1}'", "|''|third a=1|third '[1]'")],
        before=_IN_WORK["before"],
        after="flux kvs eventlog get work.log; flux kvs unlink -Rf work",
    ),
    Row(
        "config get",
        [
            Values(
                "site|site.name|site.racks|site.load|site.open|site.tags|queues.batch.policy.limits.duration",
                "nope|site.name.x|site.|site.tags.0|a b",
            )
        ],
        weight=4,
        omitted="config-path",
        values={"type": _CONFIG_TYPE, "default": Values("1|x|1m", "''")},
    ),
    Row(
        "config set",
        [Values("work.a|work.a.b", "work.|work..a"), Values("1|x|true|1.5|'[1]'|'{\"a\":1}'|1m", "|''|null|1 2")],
        values={"type": _CONFIG_TYPE},
        after="flux config get work; flux config unset work",
    ),
    Row("config unset", [Values("work|work.a", "|work a")], weight=0.3),
    Row("getattr", [_ATTRIBUTE]),
    Row(
        "setattr",
        [Values("test.name", "mine|size|rank|hostlist"), Values("x|'a b'|''", "|a b")],
        omitted="force",
        after="flux getattr test.name; flux setattr test.name lab",
    ),
    Row("lsattr", [_NOTHING], weight=0.3, note=ONLY_CODE),
    Row("uptime", [_NOTHING], weight=0.2, note=ONLY_CODE),
    Row("version", [_NOTHING], weight=0.2, note=ONLY_CODE),
    Row("dmesg", [_NOTHING], weight=0.5, omitted="clear read-clear follow new", note=ONLY_CODE),
    Row("env", [Values("echo a|A=1 printenv A|false", "no-such-program|-- echo a|-i true")], weight=0.5),
    Row("event pub", [Values("my.topic|my.topic '{\"a\":1}'", "|my.topic text|my.topic '[1]'|my.topic a b")]),
    Row(
        "exec",
        [Values("flux getattr rank|true|false|sh -c 'exit 3'", "|no-such-program|/|-- echo -n")],
        weight=4,
        omitted="bg attach with-imp jobid",
        values={"rank": _RANKS, "exclude": _RANKS, "dir": Values("/|.", "/no/such/directory|''|none")},
        note=ANY_ORDER,
    ),
    Row("jobtap list", [_NOTHING], weight=0.3, note=ONLY_CODE),
    Row("jobtap query", [Values(".limit-duration|.priority-default", "nope||all")], weight=0.3, note=ONLY_CODE),
    Row("module list", [_NOTHING], weight=0.3, note=ONLY_CODE),
    Row(
        "module stats",
        [_MODULE],
        omitted="clear clear-all",
        values={"rusage": Values("self|thread", "x")},
        note=ONLY_CODE,
    ),
    Row("module remove", [Values("nope", "")], weight=0.3),
    Row(
        "overlay status",
        [_NOTHING],
        weight=2,
        values={"highlight": _TARGETS, "wait": Values("full", "x|''")},
        varying="verbose",
    ),
    Row("overlay lookup", [_TARGETS]),
    Row("overlay parentof", [_RANK], weight=0.5),
    Row("overlay errors", [_NOTHING], weight=0.3),
    Row(
        "ping",
        [Values("0|3|kvs|'1!kvs'|broker|node2", "4|nope|''||'9!kvs'|all")],
        weight=2,
        always="-c1",
        omitted="count",
        values={"interval": Values("0|0.01|1ms", "x|-1"), "pad": Values("0|100|1K", "x|-1|1.5")},
        note=ONLY_CODE,
    ),
    Row(
        "proxy",
        [
            Values("@nested|jobid:@nested", "@done|12345|x"),
            Values("flux getattr instance-level|false", "no-such-program"),
        ],
    ),
    Row("uri", [Values("@nested|jobid:@nested|@nested?local", "@done|@canceled|12345|x||nope:1|@nested/12345")]),
)
