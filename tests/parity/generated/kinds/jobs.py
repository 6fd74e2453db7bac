"""Small jobs on three brokers: shapes, task maps, shell options, input, output and templates.

The verdict is the success of ``flux run``, each task's report of its rank, node and variables, and the output files.

These inputs are left out, because their result on real Flux varies:

* a short ``exit-timeout``, or a failing task with that option or ``exit-on-error``, which kill the other tasks at an
  arbitrary point;
* a negative ``input.batch-timeout``, which fails ``flux run`` unless the job finishes first;
* input that the tasks do not read, which fails ``flux run`` if the job finishes first;
* a template that gives several nodes the same output file, where they overwrite each other's lines.

For the same reason, the output and the exit code of a job that its shell refuses are not compared. A missing
``--cwd`` is left out because Flux would run the job in ``/tmp``, and ``pty.capture=0`` because the job would hang.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from random import Random
from typing import Any

from pytest_flux import FluxInstance
from pytest_flux.embedded.broker.exec.option_types import TYPES
from tests.parity.generated.harness import Generator, Result

_VARIABLES = """
    FLUX_TASK_LOCAL_ID FLUX_JOB_SIZE FLUX_JOB_NNODES FLUX_JOB_CC PMI_RANK PMI_SIZE CUDA_VISIBLE_DEVICES
    CUDA_DEVICE_ORDER ROCR_VISIBLE_DEVICES OMPI_COMM_WORLD_RANK HOSTNAME A B
""".split()
_TASK = f"""\
line="task=$FLUX_TASK_RANK broker=${{FLUX_URI##*-}} cwd=$(pwd) nofile=$(ulimit -n) $(printf '<%s>' "$@")"
for name in {" ".join(_VARIABLES)}; do eval 'line="$line ${{'$name'+$name=$'$name'}}"'; done
test -t 1 && line="$line terminal"
test -z "$READS" || while read -r word; do line="$line $word"; done
echo "$line"
echo "task=$FLUX_TASK_RANK error" >&2
test -z "$FAILS" || exit $((FLUX_TASK_RANK % 3 + 2))
"""
_FILES = f"""\
cat >task <<'END'
{_TASK}END
mkdir sub; printf 'one\\ntwo\\n' >input"""

_TAGS = """
    id jobid id.dec id.f58 id.hex id.other name nnodes ntasks size taskid task.id task.rank task.index task.localid
    task.other node.id node.name node.broker_rank node.ntasks node.taskids node.cores node.ncores node.gpus
    node.resources node.resources.cores node.other node tmpdir other
""".split()
_PATHS = """
    out out out.{{id}} out.{{name}} out.{{taskid}} out.{{task.rank}} out.{{node.id}} out.{{node.name}} sub/out
    out.{{node.broker_rank}}.{{task.index}} out.{{size}}.{{nnodes}} out.{{other}} out.{{id {{tmpdir}}/out
    missing/out {{taskid}}/out sub none kvs
""".split()
_SETTINGS = {
    "cpu-affinity": "on off per-task verbose verbose,per-task dry-run map:0 map:0;1 map:0x1 map: map:x other",
    "gpu-affinity": "on off per-task map:0 map:1;0 map:0-1 map: map:x other",
    "gpu-env": "auto nvidia amd other",
    "exit-timeout": "none 1m 100 inf 1x",
    "exit-on-error": "1 0",
    "pmi": "simple off none pmi1 pmi2 simple,other other",
    "pmi-simple.kvs": "native exchange other",
    "pmi-simple.nomap": "1 0",
    "pmi-simple.exchange.k": "0 1 2 9",
    "pmi-simple.version": "1.1 1.2 2",
    "mpi": "none openmpi spectrum other",
    "pty": "1 0",
    "pty.ranks": "0 1 0-1 9 x",
    "pty.capture": "1 0",
    "oom.adjust": "0 100 1000 1001",
    "rlimit.nofile": "256 512",
    "rlimit.other": "1",
    "signal.signum": "10 15 0 99",
    "signal.timeleft": "1s 30 1x",
    "per-resource.type": "node core gpu",
    "output.mode": "append truncate other",
    "output.limit": "1M 10K 1G 2G 1x",
    "output.stdout.type": "kvs file other",
    "output.stderr.type": "kvs file other",
    "output.stdout.buffer.type": "line none other",
    "input.stdin.type": "service file other",
    "input.limit": "1K 32M 33M",
    "taskmap.scheme": "block cyclic manual hostfile",
    "env-expand.A": "{{taskid}} text",
    "rexec-shutdown-timeout": "1s 1m 1x",
    "sysmon": "1 0",
    "other": "1",
}
"""Values that mean something to an option. Every option of ``TYPES`` also gets values of each JSON type."""
_JSON_VALUES = ("0", "1", "2", "-1", "1.5", "true", "false", "null", "word", '""', "[]", "{}")
_LEFT_OUT = re.compile(r'pty\.capture=0|input\.batch-timeout=-1|exit-timeout=(0|1|2|1\.5|"")')


def _paths(table: dict[str, Any], prefix: str = "") -> Iterator[str]:
    for name, kind in table.items():
        yield prefix + name
        if isinstance(kind, dict):
            yield from _paths(kind, f"{prefix}{name}.")


def _shape(random: Random) -> tuple[list[str], int, int]:
    """Return the options, and the numbers of nodes and tasks that they probably give."""
    nodes = random.choices((1, 2, 3, 4), weights=(5, 15, 20, 1))[0]
    tasks = random.randint(nodes, 3 * nodes)
    each = random.randint(1, 4)
    options, nodes, tasks = random.choice(
        [
            *[([f"-N{nodes}", f"-n{tasks}"], nodes, tasks)] * 4,
            ([f"-n{tasks}"], min(tasks, 3), tasks),
            ([f"-N{nodes}"], nodes, nodes),
            ([f"-N{nodes}", f"-n{tasks}", "--exclusive"], nodes, tasks),
            ([f"-N{nodes}", f"--tasks-per-node={each}"], nodes, nodes * each),
            ([f"-N{nodes}", f"--gpus-per-node={each % 3}"], nodes, nodes),
            ([f"--cores={tasks}", "--tasks-per-core=1"], min(tasks, 3), tasks),
            ([f"--cores={tasks}", f"--tasks-per-node={each}"], min(tasks, 3), min(tasks, 3) * each),
        ]
    )
    if any(option.startswith("-n") for option in options):
        options += random.choice(([],) * 8 + (["-c2"], ["-g1"], ["-g1"], ["-c2", "-g1"]))
    if nodes < 3 and random.random() < 0.15:
        options.append("--requires=" + random.choice(("rank:1-2", "rank:0,2", "host:node[1-2]", "not rank:1")))
    return options, nodes, tasks


def _manual_map(random: Random, nodes: int, owners: list[int]) -> str:
    return random.choice(
        [
            ";".join(",".join(str(task) for task, at in enumerate(owners) if at == node) for node in range(nodes)),
            str([[node, 1, 1, 1] for node in owners]),
            "(vector," + ",".join(f"({node},1,1)" for node in owners) + ")",
            str([[0, nodes, 1, len(owners) // nodes]]),
        ]
    )


def _task_map(random: Random, nodes: int, tasks: int) -> tuple[str, str]:
    """Return the value of ``--taskmap``, and a command that prepares it."""
    owners = [*range(nodes), *random.choices(range(nodes), k=tasks - nodes)]
    if random.random() < 0.25:
        owners = random.choices(range(nodes), k=tasks + random.choice((0, 0, 0, 1)))
    random.shuffle(owners)
    scheme = random.choices(("cyclic", "manual", "hostfile", "other"), weights=(5, 4, 2, 1))[0]
    if scheme == "cyclic":
        return "cyclic" + random.choice(("", "", "", ":", ":1", ":1", ":2", ":2", ":2", ":3", ":4", ":0")), ""
    if scheme == "manual":
        return f"manual:{_manual_map(random, nodes, owners)}", ""
    if scheme == "hostfile":
        names = random.choice(([f"node{node}" for node in owners], [f"node[0-{nodes - 1}]"], ["node1,node0", "''"]))
        return 'hostfile:"$PWD"/hosts', f"printf '%s\\n' {' '.join(names)} >hosts"
    return random.choice(("block", "block", "block:2", "manual", "cyclic:x", "hostfile:missing", "other")), ""


def _shell_option(random: Random) -> str:
    if random.random() < 0.3:
        # A task with a few descriptors cannot start, and a string names a file for hwloc: see DIFFERENCES.
        name = random.choice(sorted({*_paths(TYPES), *_SETTINGS} - {"rlimit.nofile", "hwloc.xmlfile"}))
        return f"{name}={random.choice(_JSON_VALUES)}"
    name = random.choice(list(_SETTINGS))
    return f"{name}={random.choice(_SETTINGS[name].split())}"


def _template(random: Random) -> str:
    return random.choice(("{{%s}}",) * 6 + ("a{{%s}}b", "{{ %s }}", "{{%s", "{%s}")) % random.choice(_TAGS)


def generate(random: Random) -> list[str]:
    options, nodes, tasks = _shape(random)
    lines = [_FILES]
    for _ in range(random.choice((0, 0, 1, 1, 2))):
        if not _LEFT_OUT.fullmatch(option := _shell_option(random)):
            options += ["-o", option]
    for chance, choices in (
        (0.3, [f"--output={path}" for path in _PATHS]),
        (0.15, [f"--error={path.replace('out', 'err')}" for path in _PATHS] + ["--error=out"]),
        (0.3, ["--label-io"]),
        (0.1, ["--unbuffered"]),
        (0.1, ["--job-name=named", "--job-name=a b"]),
        (0.3, [f"--env=A={_template(random)}", f"--env=B={_template(random)}", "--env=HOSTNAME=mine"]),
        (0.1, ["--env=CUDA_VISIBLE_DEVICES=7", "--env=ROCR_VISIBLE_DEVICES=7", "--env=PMI_RANK=7", "--env=-*"]),
        (0.05, ["--rlimit=nofile=300", "--signal=USR1@1m", "--time-limit=1h"]),
    ):
        if random.random() < chance:
            options.append(random.choice(choices))
    words = [shlex.quote(option) for option in options]
    if random.random() < 0.1:
        words.append('--cwd="$PWD"/sub')
    if random.random() < 0.4:
        value, command = _task_map(random, nodes, tasks)
        words.append(f"--taskmap={value if command else shlex.quote(value)}")
        lines.append(command)
    if random.random() < 0.2 and not any(option.startswith(("pty", "input")) for option in options):
        source = random.choice(
            ("<input", "--input=0 <input", "--input=input") * 3 + ("--input=missing", "--input=sub")
        )
        words += ["--env=READS=1", source]
    elif random.random() < 0.1 and not any(option.startswith("exit-") for option in options):
        words.append("--env=FAILS=1")
    arguments = shlex.join(_template(random) for _ in range(random.randint(0, 4)))
    lines.append("echo task=old >out")
    lines.append(f'flux run --rlimit=nofile=1000 {" ".join(words)} /bin/sh "$PWD/task" {arguments}')
    lines.append(
        "status=$?; find . -type f ! -name task ! -name input ! -name hosts -print -exec grep -H task= {} ';'"
    )
    return ["\n".join([*filter(None, lines), "exit $status"])]


# Directories of jobs, ids, and the host name that replaces the submitter's: real job shells ignore ``hosts=`` there.
_VARYING = re.compile(r"[^\s<>=]*/jobtmp-[^\s<>]*|ƒ\w+|0x[0-9a-f]{7,}|\d{7,}|(?<=HOSTNAME=)(?!mine)\S+")
_TASK_CODES = (0, 2, 3, 4)


def verdict(steps: list[str], results: list[Result]) -> object:
    (result,) = results
    if result.code not in _TASK_CODES:
        return "refused"
    streams = {"stdout": result.stdout, "stderr": result.stderr}
    lines = [
        _VARYING.sub("*", f"{name}: {' '.join(line.split())}")
        for name, text in streams.items()
        for line in text.splitlines()
        if ("task=" in line or line.startswith("./")) and "flux-shell[" not in line
    ]
    if "-o pty" in steps[0]:
        # A terminal's output is labeled in pieces as they arrive, not line by line.
        lines = [re.sub(r"\d+: (?=task=)", "", line) for line in lines]
    return [result.code, *sorted(lines)]


def wait_until_idle(instance: FluxInstance) -> None:
    """``flux run`` may return before the job has freed its cores, which would change the next job's."""
    instance.rpc("job-manager.drain")


GENERATOR = Generator(
    generate=generate,
    verdict=verdict,
    count=80,
    settings={"size": 3, "hosts": "node[0-2]", "cores": 4, "gpus": 2, "scheduler": "simple"},
    settle=wait_until_idle,
)
