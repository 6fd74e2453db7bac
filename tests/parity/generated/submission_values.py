"""Arguments for the options of the submission commands, and the files that they name."""

from typing import NamedTuple


class Values(NamedTuple):
    """Arguments that usually work, and borderline or wrong ones. Each string has them separated by ``|``."""

    usual: str
    unusual: str


FILES = {
    "data.txt": "a b\nc\n",
    "empty.txt": "",
    "rules.env": "-VAR_B\nVAR_C=$VAR_A/x\n\n# a comment\n",
    "value.json": '{"a": {"b": 1}}\n',
    "conf.toml": '[resource]\nnoverify = true\nexclude = "1"\n',
    "broken.toml": "[resource\n",
    "slots.json": '[{"type": "slot", "count": 2, "label": "task", "with": [{"type": "core", "count": 1}]}]\n',
}
VARIABLES = "VAR_A=1 VAR_AB='x y' VAR_B="

_OUTPUT = Values("out.txt|out-{{id}}.txt|logs/{{name}}.out", "none|kvs|-|/dev/null|my out|out-{id}|{{id}|.|0")
_IDSET = Values("1-2|0|1,3", "2-1|[1-2]|1,0|0,0|01|1-|1,|a|1..2|1 2|-1|[]")

BY_ARGUMENT = {
    "N": Values("1|1|2|2|4", "0|00|02|-1|+2|1.0|1.5|2,3|1-2|2+| 2|2 |1_0|0x2|1e1|two|3|9|1k"),
    "IDSET": _IDSET,
    "FILENAME": _OUTPUT,
    "FILE": _OUTPUT,
}
"""By the name of the argument in the help text, for the options that ``BY_OPTION`` lacks."""

ANY = Values("a|debug|my-name|1", "a b|a,b|a=b|é|-a|-a b|-1|{}|{{id}}|a/b|a:b|a#b|a;b|it's|true|null")

BY_OPTION = {
    "time-limit": Values(
        "1|30s|5m|1.5h|2d",
        "0|0s|.5|5.|100ms|1e2|inf|infinity|nan|-1|1:00|01:00:00|1h30m|5M|5min|5 m| 5|1w|+5m|1_0s|m",
    ),
    "urgency": Values("0|16|20|hold|default", "31|32|-1|expedite|HOLD|high|1.5|016| 8"),
    "setopt": Values(
        "verbose|verbose=2|cpu-affinity=off|mpi=none|exit-timeout=30s|output.mode=append|a.b=1|^a=value.json",
        'a=|=1|a.=1|.a|a..b|a=null|a=true|a=True|a=[1,2]|a={"b":1}|a={b:1}|a="1"|a=01|a=1e3|a=NaN|a=b=c|a = 1|a,b|'
        "mpi.x=1|rlimit=1|output=x|pmi=off|per-resource.count=2|^a=missing.json|^a=data.txt|^a=empty.txt|^a|pty",
    ),
    "setattr": Values(
        "a=1|user.a=b|system.a.b=2|job.name=x|.user.c=[1]|^user.d=value.json|duration=60",
        "user|user=1|system=1|.system=1|.a=1|attributes.a=1|attributes=1|duration=1m|duration=-1|duration|cwd=1|cwd=.|"
        "queue=1|job=1|job.name=1|job.name=|environment=1|environment.VAR_D=1|environment.VAR_D=x|shell=1|files=1|"
        "shell.options.a=1|dependencies=1|dependencies=[]|constraints={}|constraints=a|a=null|a.|=|^a=missing.json",
    ),
    "add-file": Values(
        "data.txt|b=data.txt|b=one\\ntwo|b:0700=one\\n|./value.json",
        "missing.txt|.|empty.txt|b=|=data.txt|one\\ntwo|b=one|b:755=data.txt|b:9=data.txt|b:=data.txt|b:0=one\\n|"
        "a/b=data.txt|./b=data.txt|script=data.txt|conf.json=value.json|data.txt=|b:0o644=one\\n|data.txt,value.json",
    ),
    "dependency": Values(
        "begin-time:4000000000|singleton|afterok:123|afterany:f2Ab",
        "afterok|afterok:|:1|123|after:1|afterok=1|afterok:1,2|afterok:1:2|AFTEROK:1|after_ok:1|afterok:1?a=1&a=b|"
        "afterok:1#x|afterok: 1|afterok://1|singleton:a|begin-time:soon|begin-time:-1|string:a?type=in|a b:1",
    ),
    "requires": Values(
        "rank:0|ranks:0-1|^a|not a|host:node0|a or rank:1",
        "a|a,b|-a|a b|a&b|(a|a)|(a or b) and c|not|rank:|rank:a|rank:9|rank:1,0|hosts:node[0-1]|host:node[0|a:b|:a|"
        "'a b'|a=b|!a|a and|properties:a|host:node0,node1",
    ),
    "resources-shape": Values(
        "slot/core|node/slot/core|slot=2/core=2|node=2/slot/core",
        "node|core=2|slot=0/core|slot=1-2/core|slot=2+/core|slot/[core;gpu]|slot{task}/core|slot{a}/core|slot/|"
        "node{x}/slot/core|node{-x}/slot/core|node:2|slot=a/core|slot / core",
    ),
    "resources-json": Values("slots.json", "value.json|data.txt|empty.txt|missing.json|."),
    "begin-time": Values(
        "+1h|+30s|2090-01-31 12:00|2090-01-31 3pm",
        "now|+1|+0|+|1h|+1x|-1h|3pm|noon|tomorrow|in 2 hours|soon|4000000000",
    ),
    "env": Values(
        "VAR_C=1|VAR_C=$VAR_A:x|VAR_A|VAR_*|-VAR_A|-*|^rules.env|VAR_C={{rank}}",
        "VAR_C=|=1|VAR_C=a=b|VAR_C=1,VAR_D=2|VAR_C=$VAR_X|VAR_C=$|VAR_C=$$|VAR_C=${VAR_A}|VAR_C=${VAR_X:-1}|VAR_X|"
        "/VAR_A./|-/^VAR_A$/|-/(/|-VAR_[AB]|-VAR_?|-|^|^missing.env|^empty.txt|VAR C=1|VAR_C={}|VAR_C={cc}",
    ),
    "env-remove": Values("VAR_A|VAR_*|*", "/VAR_A/|/(/|VAR_A,VAR_B|VAR_A=1|-VAR_A|["),
    "env-file": Values("rules.env", "missing.env|empty.txt|.|^rules.env"),
    "rlimit": Values(
        "core|core=0|nofile=256|-*|-core,stack=unlimited|memlock",
        "CORE=1|core=|core=1k|core=-1|core=inf|core=INF|core=1.5|cores|cores=1|c*|*|c*=1|-cores|core,|ofile|-/^c/|"
        "/^c/|RLIMIT_CORE|core:1|locks",
    ),
    "input": Values("data.txt|in-{{id}}", "0|0-1|all|-|missing.txt|[0]|1,0|01|/dev/null|none"),
    "cwd": Values(".|/|work", "~|missing|a b|{{tmpdir}}|work/|./work"),
    "flags": Values("debug|waitable|debug,waitable", "novalidate|Debug|debug,|debug waitable|wait|pre-signed|1"),
    "signal": Values(
        "USR1|TERM@30s|10@1m|@2m|SIGUSR2@0",
        "@|usr1|0|-1|65|999|SIG|RTMIN|RTMIN+1|IOT|CLD|USR1@|USR1@-1|USR1@1.5|USR1@0s|USR1@inf|USR1@1:00|B:USR1@60|"
        "USR1@1@2|USR1:60|USR1@5ms| 10",
    ),
    "taskmap": Values(
        "block|cyclic|cyclic:2|manual:[[0,1,1,1]]",
        "Cyclic|cyclic:|cyclic:0|cyclic=2|:2|manual:0;1|hostfile:data.txt|a",
    ),
    "wait-event": Values("start|clean|exec.shell.init", "none|Start"),
    "conf": Values(
        'resource.noverify=true|a.b=1|a="x"|conf.toml|value.json|[a]\nb = 1',
        'a|a=|=1|a.b.c=1|a={"c":2}|a=[1|a=null|a = 1|{"a":1}|{"a":\n1}|[1,\n2]|a\nb|broken.toml|missing.toml|'
        "data.txt|slots.json|resource.exclude=0|resource=1|.toml",
    ),
    "broker-opts": Values("-Sa=1|-v|-Sa=1,-Sb=2|--setattr=a=1", "a|-Sa=1,|-S a=1|,"),
    "dump": Values("dump.tgz", "a,b.tgz|{{id}}.tgz|a b"),
    "sep": Values("none|,|\\n", "None| |\\t|\\0|\\|ab|é"),
    "define": Values(
        "up=x.upper()|up=x*2|up=[x,x]", "up|up=|up=x==1|up=x.nope|up=(|up=len(x)|up=os.path.basename(x)"
    ),
}
BY_OPTION |= {"require": BY_OPTION["requires"], "broker-opt": BY_OPTION["broker-opts"]}

FIELDS = "{}|{0}|{1}|{seq}|{seq1}|{cc}|{0.%}|{./}|{0.//}|{0./%}|{0.up}|x{}y|{seq:03d}|{0:>3}|{a}|{|}|{{id}}|{0!s:>3}"
"""The replacement fields of `flux bulksubmit` and ``--cc``."""
INPUTS = (
    "::: 1|::: 1 2|::: 1 2|::: a/b.c d|::: 1 2 ::: 3|::: 1 2 :::+ a|:::: data.txt|<data.txt|:::: - <data.txt|"
    "::: 1 2 :::+ a b c|::: '' 1|:::|::::|:::: missing.txt|:::: empty.txt|:::+ a|::: 1 ::::+ data.txt|:::1|::: 1 :::"
)
"""The inputs of `flux bulksubmit`, as shell text."""
