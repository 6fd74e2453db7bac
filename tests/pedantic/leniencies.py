"""A script for each lenient difference, and the report that it causes."""

from typing import NamedTuple


class Case(NamedTuple):
    difference: str
    script: str
    reported: str
    """A part of the report."""
    fails_on_flux_core: bool = True
    """False if pedantic mode fails because it cannot honour something that flux-core can."""


_NUMBER = """flux run --dry-run --env=N=1 sh -c 'test "$N" = 1' | sed 's/"N": *"1"/"N": 1/' >jobspec"""
_HOSTS = (
    'flux start -s1 --test-hosts=fake0 \'--conf=resource.config=[{"hosts": "fake0", "cores": "0"}]\' '
    "flux resource status -s drain -no '{nnodes}' >drained; ! grep -q 1 drained"
)
_LEFT_BEHIND = """
mkfifo ready
id=$(flux submit sh -c '(while kill -0 $$; do sleep 0.01; done; echo >ready; read _ <ready; touch alive) &')
read _ <ready
flux job kill -s KILL $id
(flux job wait-event -t 1 $id finish || { echo >ready; flux job wait-event $id finish; }) >/dev/null
test ! -e alive
"""
_ORPHAN = """
mkfifo ready
flux run sh -c 'echo $$ >pid; kill -9 $PPID; exec cat ready' </dev/null || true
if ps -o stat= -p $(cat pid) | grep -qv Z; then echo >ready; exit 1; fi
"""
_MOCK = """
id=$(flux submit --wait-event=start --setattr=exec.test.run_duration=1h true)
flux job kill -s KILL $id
flux job wait-event -t 2 $id finish || { flux cancel $id; exit 1; }
"""
_CLOSED_OUTPUT = """
mkfifo closed
{ read _ <closed; flux submit --watch seq 9999 && touch succeeded; } | { exec <&-; echo >closed; }
test -e succeeded
"""
_FLUXION = """
flux run --dry-run true | sed 's/"type": *"core"/&, "note": "x"/' >jobspec
flux start -s1 --broker=embedded --scheduler=fluxion sh -c 'flux job status $(flux job submit jobspec)'
"""
_SHARED_FILE = "flux run --output=log sh -c 'echo other >>log; echo overwritten'; grep -q other log"
_DIALOGUE = """
mkfifo input answers
flux run sh -c 'echo up; head -n1' <input >answers &
exec 3>input 4<answers; read _ <&4; echo hello >&3
status=0; timeout 5 head -n1 <&4 || status=$?
exec 3>&-; wait; exit $status
"""
_REPEATED = "flux submit --dependency=afterok:$id --dependency=afterok:$id true"
_SCRIPT = r"printf '#!/bin/sh\n' >'my job'; chmod +x 'my job'; flux alloc -n1 " + '"$PWD/my job"'
CASES = {
    "batch --": Case(
        "-- may precede a batch script",
        """printf '#!/bin/sh\\ntest "$1" = input\\n' >job.sh; flux job status $(flux batch -n1 -- job.sh input)""",
        "has -- before job.sh",
    ),
    "doubled braces": Case(
        "formats may have doubled braces", """flux resource list -no '{{"state": "{state}"}}'""", "doubled braces"
    ),
    "shared file": Case("jobs share an output file", _SHARED_FILE, "/log with another writer"),
    "piped input": Case("input is not held back", _DIALOGUE, "pass --unbuffered"),
    "repeated dependency": Case(
        "a dependency may be repeated",
        f"id=$(flux submit --urgency=0 true); job=$({_REPEATED}); flux job urgency $id 16; flux job status $job",
        "flux-core fails it",
    ),
    "repeated past dependency": Case(
        "a dependency may be repeated", f"id=$(flux submit --wait true); {_REPEATED}", "flux-core rejects it"
    ),
    "path with a space": Case("paths of initial programs may have spaces", _SCRIPT, "/my job', contains white"),
    "TMPDIR without parent": Case(
        "TMPDIR is always usable", "flux run --env=TMPDIR=a/b true; test -d a/b", "a/b, which had no parent"
    ),
    "TMPDIR is a file": Case(
        "TMPDIR is always usable", ": >a; flux run --env=TMPDIR=a printenv TMPDIR | grep -qx /tmp", "is a file"
    ),
    "format spec": Case("bulksubmit accepts more", "flux bulksubmit --dry-run echo {0:03} ::: 1 2", "spec :03"),
    "empty separator": Case("bulksubmit accepts more", "echo a | flux bulksubmit --dry-run --sep= echo", "--sep"),
    "= in a method": Case(
        "bulksubmit accepts more", "flux bulksubmit --dry-run --define=a=x==x echo {0.a} ::: 1", "a second ="
    ),
    "linked file": Case(
        "bulksubmit accepts more",
        "echo b >f; flux bulksubmit --dry-run echo {0}{1} ::: a ::::+ f | grep -q ab",
        "a file after ::::+",
    ),
    "filter all": Case("more names of states", "flux jobs --filter=all", "--filter=all"),
    "short filter": Case("more names of states", "flux jobs --filter=failed,CD", "--filter=CD"),
    "cancel in cleanup": Case("more names of states", "flux cancel -n --states=run,cleanup", "--states=cleanup"),
    "unknown key for Fluxion": Case(
        "Fluxion reads jobspecs strictly", _FLUXION, "the key 'note' in a resource", fails_on_flux_core=False
    ),
    "job cancel": Case("job cancel", "flux job cancel $(flux submit --urgency=0 true)", "use `flux cancel`"),
    "ISO date": Case(
        "ISO dates",
        "flux submit --dry-run --begin-time=2033-05-18T03:33:20+00:00 true | grep -q 2000000000",
        "misreads the date 2033-05-18T03:33:20+00:00",
    ),
    "byte order mark": Case(
        "files are read as people save them",
        r"printf '\357\273\277[a]\nb=1\n' >a.toml; flux config load a.toml; echo {} | flux config load",
        "a.toml starts with a byte order mark",
    ),
    "byte order mark at the start": Case(
        "files are read as people save them",
        r"printf '\357\273\277[a]\nb=1\n' >a.toml; flux alloc -n1 --broker-opts=-c$PWD/a.toml true",
        "a.toml starts with a byte order mark",
    ),
    "virtual queue": Case(
        "virtual queues",
        r"""printf '[queues.a]\n[queues.b]\nparent="a"\n' | flux config load; echo {} | flux config load""",
        "queues.b.parent",
    ),
    "number": Case("numbers in the environment", f"{_NUMBER}; flux job status $(flux job submit jobspec)", "N "),
    "null": Case("wrong types in a jobspec", "flux run --setattr=system.cwd=null true", "cwd must be a string"),
    "argument": Case("jobs may have bytes that are not UTF-8", r"flux run true $(printf '\377')", "UTF-8"),
    "variable": Case("jobs may have bytes that are not UTF-8", r"A=$(printf '\377') flux run true", "UTF-8"),
    "system.batch": Case("system.batch is not read", "flux run --setattr=system.batch.broker-opts=5 true", "batch"),
    "stderr of a task": Case("standard streams are pipes", "flux run sh -c 'echo >/dev/stderr'", "/dev/stderr"),
    "stdin of a task": Case("standard streams are pipes", "echo | flux run cat /dev/stdin", "/dev/stdin"),
    "output file": Case("files of a job can be standard streams", "flux run --error=/dev/fd/2 true", "/dev/fd/2"),
    "input file": Case("files of a job can be standard streams", "flux run --input=/dev/stdin true", "/dev/stdin"),
    "stdout of exec": Case("standard streams are pipes", "flux exec sh -c 'echo >/dev/stdout'", "/dev/stdout"),
    "NUL": Case("output of exec is whole", r"flux exec printf 'a\0b\n' | tr -d '\0' | grep -q ab", "NUL"),
    "follow": Case(
        "logs are followed to their end",
        # flux-core hangs if the log has ended before the command begins to follow it.
        "flux job eventlog -F -p exec $(flux submit --wait-event=start sleep 1)",
        "-p exec",
    ),
    "fsck": Case("fsck beside the KVS", "flux kvs put --sync a=1; flux fsck --repair", "fsck --repair"),
    "crontab file": Case(
        "crontabs are read from files",
        "echo '0 0 1 1 * true' >tab; flux cron tab tab </dev/null | grep -q created",
        "a file",
    ),
    "crontab comment": Case(
        "crontabs are read from files", r"printf '#\n0 0 1 1 * true\n' | flux cron tab", "comments"
    ),
    "pstree": Case(
        "pstree counts",
        "for name in a b; do flux run --job-name=$name true; done\n"
        "test $(flux pstree -a --count=1 | grep -c :CD) = 1",
        "pstree --count",
    ),
    "reload": Case(
        "resources change under the scheduler", "flux kvs get resource.R >R; flux resource reload R", "busy"
    ),
    "module": Case("services are there without rc1", "flux module load job-list", "job-list is already loaded"),
    "job-exec": Case(
        "jobs do not notice that job-exec is gone",
        "flux alloc -n1 sh -ec 'flux submit --wait-event=start sleep 1000; flux module remove job-exec\n"
        "flux module load job-exec'",
        "job-exec was removed",
        fails_on_flux_core=False,
    ),
    "background": Case("signals reach what a task has left", _LEFT_BEHIND, "background processes"),
    "killed shell": Case("tasks end with their shell", _ORPHAN, "they keep running"),
    "mock job": Case("mock jobs can be killed", _MOCK, "ended by a signal"),
    "closed output": Case("the reader of the output has left", _CLOSED_OUTPUT, "its reader had closed"),
    "late input": Case("input for a job that has ended", "yes | flux run head -n1", "stdin not accepted"),
    "input after the end": Case(
        "input for a job that has ended",
        "echo late >input; flux job attach $(flux submit --wait-event=clean true) <input",
        "stdin not accepted",
    ),
    "SHELL": Case("a start without a shell", "SHELL=/no/such/shell flux start env true", "/no/such/shell"),
    "hosts": Case("hosts of --test-hosts are believed", _HOSTS, "resource.noverify"),
    "required host": Case(
        "hosts of --test-hosts can be required",
        "flux start -s2 --test-hosts='a[0-1]' flux run --requires='host:a1 or host:a0' true",
        "requires the fake host a",
    ),
    "host as property": Case(
        "host names are properties", "flux run --requires=$(flux hostlist -n0 instance) true", "as a property"
    ),
    "cores listed twice": Case(
        "resources may be configured twice",
        """flux alloc -n1 --conf=resource.noverify=true --conf="resource.config=[$(
            printf '{"hosts":"%s","cores":"0"},{"hosts":"%s","cores":"0-1"}' $(hostname) $(hostname))]" true""",
        "more than once",
    ),
    "J": Case(
        "J is read after a restart only",
        "id=$(flux submit --urgency=0 true); flux kvs put $(flux job id --to=kvs $id).J=x\n"
        "flux job urgency $id 16; flux job status $id",
        ".J was overwritten",
    ),
    "eventlog": Case(
        "event logs come in few pieces",
        "key=$(flux job id --to=kvs $(flux submit --wait-event=clean true)).eventlog\n"
        "flux kvs get --raw $key | flux kvs put --raw $key=-",
        ".eventlog was overwritten",
        fails_on_flux_core=False,
    ),
    "mmap": Case(
        "mapped files are copied",
        "seq 9999 >file; flux archive create --mmap file; flux archive remove",
        "--mmap",
        fails_on_flux_core=False,
    ),
    "coprocess": Case(
        "ignored settings",
        """flux run -o 'coprocess={"a": {"command": ["true"]}}' true""",
        "the shell option coprocess",
        fails_on_flux_core=False,
    ),
    "alternatives": Case("ignored settings", "flux alloc -n1 --conf=modules.alternatives.sched=no true", "modules"),
    "attribute": Case(
        "ignored settings",
        "echo 'error(1)' >rc.lua\n"
        'flux alloc -n1 sh -ec "flux setattr conf.shell_initrc $PWD/rc.lua; flux run true"',
        "conf.shell_initrc=",
    ),
    "variable of a job": Case(
        "ignored settings", "echo 'error(1)' >rc.lua; FLUX_SHELL_RC_PATH=$PWD flux run true", "FLUX_SHELL_RC_PATH="
    ),
    "variable of a broker": Case(
        "ignored settings",
        "HWLOC_SYNTHETIC='core:7 pu:1' flux alloc -n1 true",
        "HWLOC_SYNTHETIC=",
        fails_on_flux_core=False,
    ),
}
