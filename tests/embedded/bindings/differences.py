"""Where the stand-in differs from the C module, by name. The manual lists the same texts (test_docs.py)."""

from __future__ import annotations

DIFFERENCES = {
    "signal handlers": ("Handlers installed with the ``signal`` module run during a blocking call, not after it."),
    "exceptions that end a program": (
        "KeyboardInterrupt and SystemExit in a callback propagate from ``reactor_run``; the C module prints and "
        "discards them."
    ),
    "then() after get()": ("Calling ``then()`` on a fulfilled future does not keep ``reactor_run`` from returning."),
    "then() after a timeout": (
        "You can call ``then()`` on the future of a single RPC after its ``wait_for`` has timed out."
    ),
    "exceptions during a blocking get()": (
        "An exception in a callback during a blocking ``get()`` propagates from that call; the C module may raise "
        "it from the next one."
    ),
    "lost connections": (
        "A lost connection makes a blocking ``get()`` fail with ECONNRESET. The C module reports EINVAL, and the "
        "next ``get()`` returns None."
    ),
    "timers that are due at the same time": (
        "Timers that are due at the same time fire in the order in which they were started."
    ),
    "timers that are started again": (
        "A timer that has fired and is started again waits for its full time. With the C module, it fires "
        "immediately, unless you call its ``reset()``."
    ),
    "malformed hostlists, idsets and job ids": (
        "Hostlists with two pairs of brackets in one name, idsets with numbers over 32 bits, and job ids over 64 "
        "bits are rejected instead of misread."
    ),
    "digits before a bracket": ("``rack0[1-3]`` is normalized to the equivalent ``rack[01-03]``."),
    "what cannot be watched": (
        "Watching a closed file descriptor or SIGKILL is an error. With the C module, the process aborts or the "
        "watcher never fires."
    ),
    "signals in other threads": ("Signals can only be watched in the main thread."),
    "shared handles": (
        "If several threads share a ``flux.Flux`` handle, only one of them can be in a blocking call at a time. "
        "(With the C module, sharing a handle is unsafe.) A thread that has waited 5 seconds for its turn gets a "
        "``RuntimeError``."
    ),
}
