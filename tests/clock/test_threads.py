"""Looking at other threads is safe while they run."""

from __future__ import annotations

import subprocess
import sys

SCRIPT = """
import gc, random, threading, time
from pytest_flux.clock.patching.debuggers import is_in_debugger

def small(depth):
    return random.choice([small, large])(depth - 1) if depth else time.sleep(1e-5)

def large(depth, a=1.5, b="b", c=(), d=None, e=2.5, f=b"f", g=3.5):
    return random.choice([small, large])(depth - 1) if depth else time.sleep(1e-5)

def work():
    while True:
        small(random.randrange(400))

thread = threading.Thread(target=work, daemon=True)
thread.start()
# A finalizer that releases the GIL has the same effect as this callback.
gc.callbacks.append(lambda *_: threading.current_thread() is thread or time.sleep(1e-4))
gc.set_threshold(5)
for _ in range(200):
    time.sleep(1e-4)
    is_in_debugger()
print("ok")
"""


def test_looking_for_a_debugger_survives_garbage_collection():
    done = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "ok\n", "")
