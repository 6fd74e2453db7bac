"""Where the stand-in differs from the C module, by name. docs/python.rst lists the same texts (test_docs.py)."""

from __future__ import annotations

DIFFERENCES = {
    "signal handlers": ("A handler of the module ``signal`` runs during a blocking call, not after it."),
    "exceptions that end a program": (
        "KeyboardInterrupt and SystemExit in a callback leave ``reactor_run``; the C module prints and drops them."
    ),
    "then() after get()": (
        "``then()`` on a future that has its response already does not keep ``reactor_run`` from returning."
    ),
    "then() after a timeout": ("A future whose ``wait_for`` has timed out can be given a ``then()``."),
    "exceptions during a blocking get()": (
        "An exception in a callback that runs during a blocking ``get()`` leaves that ``get()``; with the C module "
        "it may leave the next one."
    ),
    "lost connections": (
        "A blocking ``get()`` that a lost connection ends fails with ECONNRESET. With the C module that is EINVAL, "
        "and the next ``get()`` returns None."
    ),
    "timers that are due at the same time": (
        "Timers that are due at the same time call in the order in which they were started."
    ),
    "malformed hostlists, idsets and job ids": (
        "A hostlist with two brackets, an idset with a number of more than 32 bits, and a job id of more than 64 "
        "are refused, not misread."
    ),
    "digits before a bracket": (
        "``rack0[1-3]`` is written as ``rack[01-03]``, which is the same hosts. The C module keeps the zero outside."
    ),
    "what cannot be watched": (
        "A watcher for a descriptor that is not open or for SIGKILL is an error; the C module aborts the program, "
        "or never calls."
    ),
    "signals in other threads": ("A signal can be watched in the main thread only, as in the module ``signal``."),
}
