"""The leniencies that can be detected: what the user did, and what flux-core does about it.

The names are those of ``tests/parity/differences.py``. The errno is that of the error in pedantic mode.
"""

from __future__ import annotations

from errno import EBUSY, ECONNRESET, EEXIST, EINVAL, ENOENT, ENOSPC, ENOSYS, ENOTSUP, EPIPE

from pytest_flux.environment import site_environ
from pytest_flux.protocol.release import parse_release

LENIENCIES = {
    "-- may precede a batch script": (
        EINVAL,
        (
            "`flux batch` has -- before {script}, so flux-core passes that name to the script as $1, and uses -- as "
            "the default job name; remove the --"
        ),
    ),
    "Fluxion reads jobspecs strictly": (EINVAL, "a jobspec has {what}, for which Fluxion denies the job"),
    "ISO dates": (EINVAL, "flux-core misreads the date {date}; use a space instead of the T"),
    "J is read after a restart only": (
        ENOTSUP,
        "{key} was overwritten, which embedded brokers ignore; flux-core's job shell would read the new value",
    ),
    "TMPDIR is always usable": (
        ENOENT,
        "a job has TMPDIR={path}, which {problem}; flux-core {instead}; create the directory before the job starts",
    ),
    "a dependency may be repeated": (
        EINVAL,
        "a job names the dependency {dependency} more than once, so flux-core {instead}; remove the duplicate",
    ),
    "a start without a shell": (ENOENT, "SHELL={shell} does not exist; flux-core needs it to run rc1"),
    "a step may be as long as its allocation": (
        EINVAL,
        (
            "a step has the time limit {duration}, which is all that its allocation has left; flux-core rejects it "
            "once a moment has passed; request a few seconds less, or omit the limit"
        ),
    ),
    "arguments that resemble options": (
        EINVAL,
        (
            "the site's flux-core {version} may reject the argument {word} as an ambiguous option of its own; "
            "put -- before the command"
        ),
    ),
    "bank queries need no format": (EINVAL, 'a request to flux-accounting lacks "format": "", and fails there'),
    "bulksubmit accepts more": (EINVAL, "a bulk submission has {what}; flux-core {instead}"),
    "crontabs are read from files": (EINVAL, "`flux cron tab` was given {what}; flux-core {instead}"),
    "event logs come in few pieces": (
        ENOTSUP,
        "{key} was overwritten, which its watchers may not notice; in flux-core they fail",
    ),
    "features of later releases": (EINVAL, "{feature} needs flux-core {added}, but the site has {version}"),
    "files are read as people save them": (
        EINVAL,
        "{path} starts with a byte order mark, which flux-core reads as text; save it as plain UTF-8",
    ),
    "files of a job can be standard streams": (
        EINVAL,
        "a job has {path} as its input or output file, which flux-core's job shell cannot open; omit the option",
    ),
    "formats may have doubled braces": (
        EINVAL,
        "the output format {form!r} has doubled braces, which flux-core rejects or prints differently",
    ),
    "fsck beside the KVS": (EBUSY, "`flux fsck --repair` ran with the kvs module loaded; flux-core refuses to"),
    "host names are properties": (
        EINVAL,
        "a constraint has the host name {host} as a property, which no node has in flux-core; use host:{host}",
    ),
    "hosts of --test-hosts are believed": (
        EINVAL,
        "the resource configuration names fake hosts; flux-core drains them unless resource.noverify is true",
    ),
    "hosts of --test-hosts can be required": (
        EINVAL,
        "a job requires the fake host {hosts}; without resource.config, flux-core names all nodes after this machine",
    ),
    "ignored settings": (ENOTSUP, "{setting} has no effect on embedded brokers; flux-core {effect}"),
    "input for a job that has ended": (
        EINVAL,
        "a job ended before it had received all of its standard input; flux-core fails: stdin not accepted by job",
    ),
    "input is not held back": (
        EINVAL,
        (
            "a job got input from a pipe that was still open; flux-core holds it back until the pipe is closed or "
            "128 KiB have arrived; pass --unbuffered to `flux run` or `flux job attach`"
        ),
    ),
    "job cancel": (EINVAL, "`flux job cancel` was removed in flux-core 0.79; use `flux cancel`"),
    "jobs do not notice that job-exec is gone": (
        EBUSY,
        "the module job-exec was removed while jobs were running; they do not survive that in flux-core",
    ),
    "jobs may have bytes that are not UTF-8": (EINVAL, "a jobspec contains invalid UTF-8, which flux-core rejects"),
    "jobs share an output file": (
        EINVAL,
        (
            "a job shared its output file {path} with another writer; on flux-core they overwrite each other; "
            "put {{{{id}}}} in the name, or pass -o output.mode=append"
        ),
    ),
    "local URIs work across nodes": (
        ENOENT,
        (
            "a program on {origin} used the local:// URI of a job's instance on {host}, which works only on that "
            "node; use the URI that `flux uri JOBID` prints"
        ),
    ),
    "logs are followed to their end": (
        EINVAL,
        "`flux job eventlog --follow -p {path}` reached the end of the log, where flux-core fails",
    ),
    "mapped files are copied": (
        ENOTSUP,
        "`flux archive create --mmap` copied the files; flux-core maps them, so they must not change afterwards",
    ),
    "mock jobs can be killed": (EINVAL, "a mock job was ended by {cause}, which flux-core's mock jobs ignore"),
    "modules may stay loaded": (
        EBUSY,
        (
            "the module {module} was still loaded on rank {rank} at shutdown, so flux-core exits with an error; "
            "run `flux module remove {module}` first"
        ),
    ),
    "more names of states": (EINVAL, "flux-core rejects {option}={state}; valid values: {valid}"),
    "nodes can be excluded after the start": (
        EINVAL,
        (
            "resource.exclude={exclude} was added after the start, which flux-core ignores until its resource module "
            "is reloaded; set it in the configuration with which the instance starts"
        ),
    ),
    "numbers in the environment": (
        EINVAL,
        "the variable {variable} in a jobspec is {value!r}, not a string; flux-core sets it to '(null)'",
    ),
    "output of exec is whole": (EINVAL, "`flux exec` printed a NUL byte; flux-core drops the rest of that line"),
    "paths of initial programs may have spaces": (
        ENOENT,
        (
            "an instance's only command word, {path!r}, contains white space, so flux-core lets a shell split it; "
            "quote it for the shell, or add an argument"
        ),
    ),
    "personalities have all services": (
        ENOSYS,
        "the service {service} was used, which flux-core lacks with personality={personality!r}; use 'full'",
    ),
    "pstree counts": (EINVAL, "`flux pstree --count` limited the jobs; flux-core ignores the option"),
    "recovery shows all jobs": (
        EINVAL,
        "the recovered instance has jobs of other users; flux-core only lists them with `flux jobs -A`",
    ),
    "resources change under the scheduler": (
        EBUSY,
        "resources were reloaded under a scheduler; flux-core answers: resources are busy (unload scheduler?)",
    ),
    "services are there without rc1": (
        EEXIST,
        "the module {module} is already loaded; flux-core answers: File exists; use `flux module reload`",
    ),
    "resources may be configured twice": (
        EINVAL,
        "resource.config assigns a core or GPU to {host} more than once, which flux-core rejects; list each one once",
    ),
    "signals reach what a task has left": (
        EINVAL,
        "a signal was sent to the background processes of a task that has exited; flux-core does not deliver it",
    ),
    "standard streams are pipes": (
        EINVAL,
        "a command opens {path}, which fails on the sockets that flux-core gives tasks; use the descriptor itself",
    ),
    "system.batch is not read": (
        ENOTSUP,
        "the jobspec attribute system.batch has no effect on embedded brokers; flux-core runs the script in it",
    ),
    "tasks end with their shell": (
        EINVAL,
        "a job shell was killed, and its tasks were killed with it; in flux-core they keep running",
    ),
    "the reader of the output has left": (
        EPIPE,
        "`flux submit` or `flux bulksubmit` wrote to a pipe that its reader had closed; flux-core fails there",
    ),
    "the site's scripts are dropped": (
        ENOTSUP,
        "cluster: scripts were dropped ({scripts}); at the site they delay each job, post events and hold its nodes",
    ),
    "there may be room again": (
        ENOSPC,
        "the KVS was synced after its disk had been full; flux-core hangs there until it is restarted",
    ),
    "virtual queues": (EINVAL, "queues.{queue}.parent defines a virtual queue, which flux-core rejects before 0.89"),
    "waits fail without their broker": (
        ECONNRESET,
        "`{command}` lost its broker while it was waiting, and exited with 1; flux-core exits with {exit_code}",
    ),
    "wrong types in a jobspec": (EINVAL, "in a jobspec, {mistake}; flux-core {effect}"),
}

_CODES = {
    "-- may precede a batch script": "arguments-not-portable",
    "TMPDIR is always usable": "job-not-portable",
    "a dependency may be repeated": "job-not-portable",
    "a step may be as long as its allocation": "step-too-long",
    "bulksubmit accepts more": "job-not-portable",
    "formats may have doubled braces": "arguments-not-portable",
    "host names are properties": "job-not-portable",
    "input is not held back": "input-not-buffered",
    "jobs share an output file": "output-file-shared",
    "modules may stay loaded": "module-left-loaded",
    "more names of states": "job-not-portable",
    "nodes can be excluded after the start": "config-not-portable",
    "paths of initial programs may have spaces": "job-not-portable",
    "personalities have all services": "beyond-personality",
    "resources may be configured twice": "config-not-portable",
}
"""The filter ``error`` covers ``not-portable``, so a leniency that 0.4.0 did not report needs another code."""

ADOPTED = {"logs are followed to their end": "0.89", "virtual queues": "0.89"}
"""The leniencies that flux-core has adopted, with the first release that behaves as embedded brokers do."""

DROPPED = {"host names are properties": "0.84"}
"""The leniencies that flux-core used to have, with the first release that lacks them."""


def code_of(name: str) -> str:
    """The code of the finding that reports a leniency."""
    return _CODES.get(name, "not-portable")


def is_adopted(name: str) -> bool:
    """Whether the release that the site declares has this leniency too, so that there is nothing to report."""
    if name in DROPPED:
        return parse_release(site_environ.version()) < parse_release(DROPPED[name])
    return name in ADOPTED and parse_release(site_environ.version()) >= parse_release(ADOPTED[name])
