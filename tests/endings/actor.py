"""What runs in the instance: the command of flux-start, or a test.

It prepares the moment and waits. It talks to the stage through files in its working directory.
"""

import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

EXIT_CODE = 7
# The task takes a moment to handle SIGTERM, and has a daemon that no signal to the job reaches. With PMI, the
# daemon would inherit a socket, for whose end Flux waits.
TASK = """
trap 'sleep 0.1; : > handled-$FLUX_TASK_RANK; exit' TERM
(setsid sleep 1000 >/dev/null 2>&1 &)
: > running-$FLUX_TASK_RANK
sleep 1000 & wait
"""
# Keeps rank 0 in its cleanup for as long as the stage wants.
GATE = ": > stopping; until [ -e released ]; do sleep 0.02; done; : > cleaned-up"
COMMANDS = {
    "job": (["submit", "-N2", "-opmi=off", "sh", "-c", TASK], ["running-0", "running-1"]),
    "nested": (["batch", "-N2", "--output=/dev/null", "--wrap", ": > running-0; sleep 1000"], ["running-0"]),
    "stopping": (["admin", "cleanup-push", GATE], []),
}


def prepare(moment, environ):
    arguments, signs = COMMANDS.get(moment, ([], []))
    if os.path.exists("nested"):
        environ = {**environ, "TMPDIR": os.path.abspath("nested")}
    for command in filter(None, (["kvs", "put", "saved=1"], arguments)):
        subprocess.run(["flux", *command], env=environ, stdin=subprocess.DEVNULL, check=True)
    while not all(map(os.path.exists, signs)):
        time.sleep(0.01)
    Path("environ").write_text(json.dumps(dict(environ)))
    os.rename("environ", "ready")


def test_it(flux_instance_factory):
    settings = json.loads(Path("settings").read_text())
    moment = settings.pop("moment")
    prepare(moment, flux_instance_factory(**settings).env)
    while not os.path.exists("exit"):
        time.sleep(0.01)


def main(moment):
    def note_hangup(*_):
        with open("hangups", "a") as file:
            file.write("x")

    signal.signal(signal.SIGHUP, note_hangup)
    prepare(moment, os.environ)
    while not os.path.exists("exit"):
        if os.path.exists("hangups"):
            # Stay for a second SIGHUP, if one is on its way.
            time.sleep(0.3)
            break
        time.sleep(0.01)
    return EXIT_CODE


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
