"""The differences that a correct test may rely on: what the user did, and what flux-core does about it.

The names are those of ``tests/parity/differences.py``. The errno applies if pedantic mode fails the operation.
"""

from __future__ import annotations

from errno import EBUSY, EINVAL, ENOENT, ENOTSUP

LENIENCIES = {
    "a step may be as long as its allocation": (
        EINVAL,
        (
            "a step has the time limit {duration}, which is nearly all that its allocation has left; flux-core "
            "rejects it once a moment has passed; request a few seconds less, or omit the limit"
        ),
    ),
    "arguments that resemble options": (
        EINVAL,
        (
            "the site's flux-core {version} may reject the argument {word} as an ambiguous option of its own; "
            "put -- before the command"
        ),
    ),
    "bulksubmit accepts more": (
        EINVAL,
        "a bulk submission has {option}; flux-core ignores it, and requests one node",
    ),
    "event logs come in few pieces": (
        ENOTSUP,
        "{key} was overwritten, which its watchers may not notice; in flux-core they fail",
    ),
    "ignored settings": (ENOTSUP, "{setting} has no effect on embedded brokers; flux-core {effect}"),
    "input for a job that has ended": (
        EINVAL,
        "a job ended before it had received all of its standard input; flux-core may fail: stdin not accepted by job",
    ),
    "jobs do not notice that job-exec is gone": (
        EBUSY,
        "the module job-exec was removed while jobs were running; they do not survive that in flux-core",
    ),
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
    "mapped files are copied": (
        ENOTSUP,
        "`flux archive create --mmap` copied the files; flux-core maps them, so they must not change afterwards",
    ),
    "the site's scripts are dropped": (
        ENOTSUP,
        "cluster: scripts were dropped ({scripts}); at the site they delay each job, post events and hold its nodes",
    ),
}

_CODES = {
    "a step may be as long as its allocation": "step-too-long",
    "bulksubmit accepts more": "job-not-portable",
    "jobs share an output file": "output-file-shared",
}


def code_of(name: str) -> str:
    """The code of the finding that reports a leniency."""
    return _CODES.get(name, "not-portable")
