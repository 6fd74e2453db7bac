"""Run Python source next to a file system that is quickly full."""

import subprocess
import sys


def run_on_small_disk(directory, source):
    script = 'mkdir disk && mount -t tmpfs -o size=64k,nr_inodes=100 none disk && exec "$0" -c "$1"'
    subprocess.run(["unshare", "-rm", "sh", "-c", script, sys.executable, source], cwd=directory, check=True)
