"""``service.py LOCK READY``: hold a lock, create the directory READY, and be slow to exit."""

import fcntl
import os
import signal
import sys
import time


def save_state(*_):
    time.sleep(0.2)
    sys.exit()


if __name__ == "__main__":
    fcntl.flock(os.open(sys.argv[1], os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    signal.signal(signal.SIGTERM, save_state)
    os.mkdir(sys.argv[2])
    time.sleep(200)
