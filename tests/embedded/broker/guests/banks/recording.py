"""Snippets that an ordinary user runs on a login node, and their results on a real system instance.

``snippets.txt`` has the format of ``tests/parity/scripting.py``. It was recorded with flux-core 0.88, flux-security
0.15 and flux-accounting 0.60, on an instance with ``site.toml`` and ``banks.json``. The snippets are modelled on
workflow tools and on site guides. If one starts with the line ``# busy``, another user has a running job on one node
and a held job.

To record, give the commands that run a program as each of two users on an idle instance::

    python -m tests.embedded.broker.guests.banks.recording 'sudo -iu USER1' 'sudo -iu USER2' [PATTERN]
"""

from __future__ import annotations

import re
import shlex
import subprocess
import sys
from pathlib import Path

from tests.parity.scripting import read, write

SNIPPETS = Path(__file__).with_name("snippets.txt")
BUSY = "# busy"

# The first line of output tells `run` what to mask.
_PREAMBLE = """\
DIR=$(mktemp -d); cd $DIR; trap 'rm -rf $DIR' EXIT
export USER=$(id -un) LC_ALL=C.UTF-8 FLUX_URI_RESOLVE_LOCAL=1
echo $DIR $USER $UID
started() { flux job wait-event -q -t 60 -p exec $1 shell.start; }
"""
_VARYING = (
    (r"ƒ[1-9A-HJ-NP-Za-km-z]+", "ID"),
    (r"(?m)^[A-Z][a-z]{2} [ \d]\d \d\d:\d\d:\d\d\.\d{6} \S+ \d{4} ", ""),
    (r"\b\d+\.\d+s", "TIME"),
)


def run(script, prefix=(), environ=None):
    """Return the lines of stdout, the sorted lines of stderr, and the exit code if it is not 0."""
    command = [*prefix, "timeout", "-k1", "100", "bash", "-c", _PREAMBLE + script.text]
    done = subprocess.run(command, env=environ, cwd="/", stdin=subprocess.DEVNULL, capture_output=True, text=True)
    first, _, output = done.stdout.partition("\n")
    directory, user, userid = first.split()

    def mask(text):
        text = re.sub(rf"\b{re.escape(user)}\b(?!-)", "USER", text.replace(directory, "DIR"))
        text = re.sub(rf"(uid: |uid/bank: ){userid}\b", r"\1UID", text)
        for pattern, replacement in _VARYING:
            text = re.sub(pattern, replacement, text)
        return [line.rstrip() for line in text.splitlines() if line.strip()]

    return [*mask(output), *sorted(mask(done.stderr)), *([f"(exit {done.returncode})"] if done.returncode else [])]


def record(user, other, pattern=""):
    """See the module."""
    user, other, scripts = shlex.split(user), shlex.split(other), read(SNIPPETS)
    cancel = "flux cancel --all --quiet; for id in $(flux jobs -no {id}); do flux job wait-event -q $id clean; done"
    occupy = "flux submit --urgency=hold true; flux submit --wait-event=start -N1 -x sleep 600"

    def shell(prefix, text):
        subprocess.run([*prefix, "sh", "-c", text], cwd="/", capture_output=True, check=True)

    for index, script in enumerate(scripts):
        if re.search(pattern, script.title):
            is_busy = script.text.startswith(BUSY)
            if is_busy:
                shell(other, occupy)
            scripts[index] = script._replace(expected=run(script, user))
            for prefix in (user, other) if is_busy else (user,):
                shell(prefix, cancel)
            write(SNIPPETS, scripts)


if __name__ == "__main__":
    record(*sys.argv[1:])
