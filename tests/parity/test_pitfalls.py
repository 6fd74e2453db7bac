"""Mistakes that fail on both engines. On embedded brokers, the error message or a cause explains each one.

Each script would succeed if the instance forgave its mistake.
"""

from __future__ import annotations

import errno
import os
import subprocess
import sys

import psutil
import pytest

import pytest_flux
from pytest_flux.findings.text import is_notice
from pytest_flux.protocol import changes
from pytest_flux.protocol.release import parse_release
from tests.findings.support import avoids, produces, recorded
from tests.leaks import wait_for_end

pytestmark = pytest.mark.slow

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
flux job wait-event -t 1 $id finish || { flux cancel $id; exit 1; }
"""
_CLOSED_OUTPUT = """
mkfifo closed
{ read _ <closed; flux submit --watch seq 9999 && touch succeeded; } | { exec <&-; echo >closed; }
test -e succeeded
"""
_SHARED_FILE = "flux run --output=log sh -c 'echo other >>log; echo overwritten'; grep -q other log"
_DIALOGUE = """
mkfifo input answers
flux run sh -c 'echo up; head -n1' <input >answers &
exec 3>input 4<answers; read _ <&4; echo hello >&3
status=0; timeout 2 head -n1 <&4 || status=$?
exec 3>&-; wait; exit $status
"""
_REPEATED = "flux submit --dependency=afterok:$id --dependency=afterok:$id true"
_REPEATED_BEFORE_ANOTHER = """
id=$(flux submit --urgency=0 true)
last=$(flux submit --dependency=afterok:$id true)
job=$(flux submit --dependency=afterok:$id --dependency=afterok:$id --dependency=afterany:$last true)
flux job urgency $id 16
flux job status $job
"""
_REPEATED_SINGLETON = """
first=$(flux submit --job-name=chain --urgency=0 true)
job=$(flux submit --job-name=chain --urgency=0 --dependency=singleton --dependency=singleton true)
flux cancel $first; flux job wait-event $first clean
flux job urgency $job 16; flux job status $job
"""
_SCRIPT = r"printf '#!/bin/sh\n' >'my job'; chmod +x 'my job'; flux alloc -n1 " + '"$PWD/my job"'
_BATCH = """printf '#!/bin/sh\\ntest "$1" = input\\n' >job.sh; flux job status $(flux batch -n1 -- job.sh input)"""
_MARKED = r"printf '\357\273\277[a]\nb=1\n' >a.toml"
_TWICE = """printf '[[resource.config]]\\nhosts="%s"\\ncores="0"\\n' $(hostname) $(hostname) >a.toml"""
_NO_SOCKET = "No such device or address"

MISTAKES = {
    "batch --": (_BATCH, "has -- before job.sh"),
    "doubled braces": ("""flux resource list -no '{{"state": "{state}"}}'""", "doubled braces"),
    "shared file": (_SHARED_FILE, "/log with another writer"),
    "piped input": (_DIALOGUE, "pass --unbuffered"),
    "path with a space": (_SCRIPT, "/my job', the only word"),
    "TMPDIR without parent": ("flux run --env=TMPDIR=a/b true; test -d a/b", "Unable to create or use TMPDIR=a/b"),
    "TMPDIR is a file": (": >a; flux run --env=TMPDIR=a printenv TMPDIR | grep -qx a", "resetting TMPDIR"),
    "shared TMPDIR": ("mkdir -m777 a; flux run --env=TMPDIR=a printenv TMPDIR | grep -qx a", "other users can write"),
    "format spec": ("flux bulksubmit --dry-run echo {0:03} ::: 1 2", "write !s:03"),
    "empty separator": ("echo a | flux bulksubmit --dry-run --sep= echo", "empty separator"),
    "= in a method": ("flux bulksubmit --dry-run --define=a=x==x echo {0.a} ::: 1", "must not contain ="),
    "linked file": ("echo b >f; flux bulksubmit --dry-run echo {0}{1} ::: a ::::+ f | grep -q ab", "not as a file"),
    "filter all": ("flux jobs --filter=all", "--filter=all is invalid; valid values: depend"),
    "short filter": ("flux jobs --filter=failed,CD", "Invalid filter specified"),
    "cancel in cleanup": ("flux cancel -n --states=run,cleanup", "Invalid state cleanup"),
    "job cancel": ("flux job cancel $(flux submit --urgency=0 true)", "use `flux cancel`"),
    "ISO date": (
        "flux submit --dry-run --begin-time=2033-05-18T03:33:20+00:00 true | grep -q 2000000000",
        "use a space instead of the T",
    ),
    "byte order mark": (f"{_MARKED}; flux config load a.toml", "a.toml: it begins with a byte order mark"),
    "byte order mark at the start": (f"{_MARKED}; flux start -c a.toml true", "byte order mark"),
    "number": (f"{_NUMBER}; flux job status $(flux job submit jobspec)", "variable N in a jobspec is 1"),
    "null": ("flux run --setattr=system.cwd=null true", "cwd must be a string"),
    "argument": (r"flux run true $(printf '\377')", "not valid UTF-8"),
    "variable": (r"A=$(printf '\377') flux run true", "the variable 'A' is not valid UTF-8"),
    "system.batch": ("flux run --setattr=system.batch.broker-opts=5 true", "system.batch"),
    "stderr of a task": ("flux run sh -c 'echo >/dev/stderr'", _NO_SOCKET),
    "stdin of a task": ("echo | flux run cat /dev/stdin", _NO_SOCKET),
    "stdout of exec": ("flux exec sh -c 'echo >/dev/stdout'", _NO_SOCKET),
    "output file": ("flux run --error=/dev/fd/2 true", "/dev/fd/2 as its output file"),
    "input file": ("flux run --input=/dev/stdin true", "/dev/stdin as its input file"),
    "NUL": (r"flux exec printf 'a\0b\n' | tr -d '\0' | grep -q ab", "after a NUL byte"),
    "fsck": ("flux kvs put --sync a=1; flux fsck --repair", "please unload kvs module"),
    "crontab file": ("echo '0 0 1 1 * true' >tab; flux cron tab tab </dev/null | grep -q created", "tab <tab"),
    "crontab comment": (r"printf '#\n0 0 1 1 * true\n' | flux cron tab", "lines that are comments"),
    "pstree": (
        "for x in a b; do flux run --job-name=$x true; done; test $(flux pstree -a --count=1 | grep -c :CD) = 1",
        "ignores --count=1",
    ),
    "reload": ("flux kvs get resource.R >R; flux resource reload R", "resources are busy"),
    "module": ("flux module load job-list", "File exists"),
    "background": (_LEFT_BEHIND, "missed the background processes"),
    "killed shell": (_ORPHAN, "its tasks keep running"),
    "mock job": (_MOCK, "ignored a signal"),
    "closed output": (_CLOSED_OUTPUT, "Broken pipe"),
    "hosts": (_HOSTS, ""),
    "empty urgency": ("flux submit --urgency= true", "ERROR: "),
    "empty output file": ("flux job status $(flux batch -n1 --output= --wrap true)", ""),
    "empty signal": ("flux job killall --signal=", "Invalid signal"),
    "empty encoding": ("flux job id --to= 1", "Unknown to="),
    "empty format": ("flux resource list --format=", "No such format"),
    "CR in inputs": (r": >a; printf 'a\r\n' | flux bulksubmit --wait test -e {}", "keeps the carriage returns"),
    "CR in a hostfile": (
        r"printf '%s\r\n' $(flux hostlist -n0 instance) >hosts; flux run --taskmap=hostfile:hosts true",
        "has carriage returns",
    ),
    "two names of a file": (
        'flux run --output=log --error="$(pwd -P)/log" sh -c "echo output; echo error >&2"; test $(wc -c <log) = 13',
        "its streams overwrote each other",
    ),
    "file from a pipe": ("echo a | flux run --add-file=deck=/dev/stdin true", "cannot add a pipe"),
    "dump suffix": ("flux dump a.tar.lz4 || flux dump a.txz || flux dump a.tbz2", "No such format"),
    "append with uniq": (
        """flux kvs put uniq=a; flux kvs get --watch --append --uniq --count=2 uniq |
        { read _; flux kvs put --append uniq=b; read _; }""",
        "if it has --uniq or --full",
    ),
    "required host": ("flux start -s2 --test-hosts='a[0-1]' flux run --requires=host:a1 true", "unsatisfiable"),
    "host as property": ("flux run --requires=$(flux hostlist -n0 instance) true", "as a property"),
    "repeated last dependency": (
        f"id=$(flux submit --urgency=0 true); job=$({_REPEATED}); flux job urgency $id 16; flux job status $job",
        "remove the duplicate",
    ),
    "repeated singleton": (_REPEATED_SINGLETON, "has the dependency singleton more than once"),
    "stride above the tasks": ("flux run -N1 --tasks-per-node=2 --taskmap=cyclic:3 true", "a stride of at most 2"),
    "cores listed twice": (f"{_TWICE}; flux start -c a.toml true", "more than once"),
    "cores listed twice later": (f"{_TWICE}; flux config load a.toml", "more than once"),
    "J": (
        """id=$(flux submit --urgency=0 true); flux kvs put $(flux job id --to=kvs $id).J=x
        flux job urgency $id 16; flux job status $id""",
        "cannot replace job.",
    ),
}
"""The script, and a part of the explanation. Without one, the outcome speaks for itself."""

OF_OLDER_RELEASES = {
    "virtual queue": (
        changes.VIRTUAL_QUEUES,
        r"""printf '[queues.a]\n[queues.b]\nparent="a"\n' | flux config load""",
        "queues.b.parent",
    ),
    "follow": (
        changes.FOLLOWED_EVENTLOGS_END,
        "flux job eventlog -F -p exec $(flux submit --wait-event=start sleep 1)",
        "always exits with 1",
    ),
    "repeated dependency": (
        changes.REPEATED_DEPENDENCIES,
        _REPEATED_BEFORE_ANOTHER,
        "remove the duplicate",
    ),
    "repeated past dependency": (
        changes.REPEATED_DEPENDENCIES,
        f"id=$(flux submit --wait true); {_REPEATED}",
        "is repeated",
    ),
}
"""The same, after the change that makes the script correct."""


@pytest.fixture(autouse=True)
def _flux_on_path(engine, monkeypatch):
    monkeypatch.setenv("PATH", engine.environ()["PATH"])


@pytest.fixture(scope="module")
def instance(engine):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", engine.environ()["PATH"])
        with pytest_flux.start(broker=engine.name) as flux:
            yield flux


@produces("input-not-buffered")
@pytest.mark.parametrize("name", MISTAKES)
def test_a_mistake_fails(engine, instance, tmp_path, name):
    _assert_fails(engine, instance, tmp_path, *MISTAKES[name])


@pytest.mark.parametrize("name", OF_OLDER_RELEASES)
def test_a_script_fails_only_with_an_older_release(engine, instance, tmp_path, name):
    change, script, explanation = OF_OLDER_RELEASES[name]
    if change.is_in(parse_release(instance.getattr("version"))):
        instance.run(["sh", "-ec", script], cwd=tmp_path, input="", timeout=100, check=True)
        instance.rpc("config.load", {})
    else:
        _assert_fails(engine, instance, tmp_path, script, explanation)
    if engine.name == "embedded":
        with pytest_flux.start(broker="embedded", conf={"pytest-flux": {"flux-version": "0.88.0"}}) as older:
            _assert_fails(engine, older, tmp_path, script, explanation)


def _assert_fails(engine, instance, tmp_path, script, explanation):
    with recorded() as found:
        done = instance.run(["sh", "-ec", script], cwd=tmp_path, input="", timeout=100)
    assert done.returncode != 0
    assert "Traceback" not in done.stderr
    if engine.name == "embedded":
        assert explanation in "\n".join([done.stderr, *(each.fact for each in found)])
        assert not any(map(is_notice, found))


@avoids("input-not-buffered")
def test_a_little_input_that_a_job_ignores_is_harmless(instance):
    with recorded() as found:
        statuses = [instance.run("echo x | flux run true").returncode for _ in range(10)]
    # flux-core fails now and then.
    assert statuses.count(0) >= 7
    assert "input-not-buffered" not in {each.code for each in found}


def test_endless_input_for_a_job_that_ends_fails(instance):
    runs = [instance.run("yes | flux run head -n1") for _ in range(3)]
    assert sum(done.returncode == 1 and "stdin" in done.stderr for done in runs) >= 2


def test_a_missing_shell_stops_the_start(engine):
    command = [sys.executable, "-m", "pytest_flux.launcher.flux_start", f"--broker={engine}", "echo", "started"]
    environ = {**os.environ, "SHELL": "/no/such/shell"}
    done = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=100)
    assert (done.returncode, done.stdout) == (127, "")
    if engine.name == "embedded":
        assert "SHELL=/no/such/shell does not exist" in done.stderr


def test_a_task_map_must_use_every_node(engine, tmp_path):
    script = "flux run -N2 --taskmap='manual:[[1,1,2,1]]' true"
    with pytest_flux.start(2, broker=engine.name) as flux:
        _assert_fails(engine, flux, tmp_path, script, "leaves its node 0 without a task")


def test_a_new_configuration_excludes_no_node(engine):
    with pytest_flux.start(2, broker=engine.name) as flux:
        flux.rpc("config.load", {"resource": {"exclude": "1"}})
        assert flux.rpc("resource.status")["exclude"] == ""


def test_a_step_cannot_have_the_whole_limit(engine):
    with pytest_flux.start(broker=engine.name, clock="manual" if engine.name == "embedded" else None) as flux:
        assert "exceeds remaining instance lifetime" in flux.run("flux alloc -n1 -t10m flux run -t10m true").stderr


@pytest.mark.parametrize(
    ("personality", "present", "absent"),
    [("minimal", "rexec", "kvs"), ("kvs", "kvs", "job-ingest"), ("job", "sched", "cron")],
)
def test_a_personality_lacks_services(engine, personality, present, absent):
    with pytest_flux.start(broker=engine.name, personality=personality) as flux:
        assert present in {name for module in flux.rpc("module.list")["mods"] for name in module["services"]}
        with pytest.raises(pytest_flux.FluxError) as raised:
            flux.rpc(f"{absent}.ping", {})
        assert raised.value.errno == errno.ENOSYS


def test_a_task_without_its_shell_ends_with_the_instance(engine, tmp_path):
    with pytest_flux.start(broker=engine.name) as flux:
        flux.run("flux run sh -c 'echo $$ >pid; kill -9 $PPID; exec sleep 1000'", cwd=tmp_path, input="")
        task = psutil.Process(int((tmp_path / "pid").read_text()))
        assert task.status() != psutil.STATUS_ZOMBIE
    assert not wait_for_end([task], 30)
