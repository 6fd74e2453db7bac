"""What some systems lack, and the promise of a test needs: ``@pytest.mark.needs("subreapers")``.

The system is asked, not its name or version: sandboxes call themselves Linux.
"""

from __future__ import annotations

import functools
import os
import re
import select
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

QUESTIONS = {
    # Lustre lacks them unless it is mounted with `flock`.
    "file locks": """
import fcntl, tempfile
fcntl.flock(tempfile.TemporaryFile(), fcntl.LOCK_EX)
""",
    # Processes whose parent has ended become ours. gVisor and macOS lack them.
    "subreapers": """
from pytest_flux.system.optional_features import become_subreaper
sys.exit(not become_subreaper())
""",
    # A process can ask for a signal when its parent dies. macOS lacks that.
    "PR_SET_PDEATHSIG": """
from pytest_flux.system.optional_features import _PR_SET_PDEATHSIG, _prctl
sys.exit(not _prctl(_PR_SET_PDEATHSIG, 0))
""",
    # A process can rename itself. gVisor lets root open the file, but not write to it.
    "writable /proc/self/comm": """
import os
os.write(os.open("/proc/self/comm", os.O_WRONLY), b"name")
""",
    # ^C, ^Z and a read in the background signal process groups. Pseudo-terminals of gVisor do not.
    "signals of terminals": """
import os, pty, signal
signal.signal(signal.SIGINT, signal.SIG_DFL)
pid, terminal = pty.fork()
if pid == 0:
    os.write(1, b"ready")
    os.read(0, 9)
    os._exit(0)
os.read(terminal, 5)
os.write(terminal, b"\\x03\\n")
sys.exit(os.waitpid(pid, 0)[1] != signal.SIGINT)
""",
    # Who has connected to a UNIX socket. gVisor answers with the process that asks. Only root can find out.
    "credentials of peers": """
import os, socket, struct
listener = socket.socket(socket.AF_UNIX)
listener.bind(b"\\0pytest-flux-%d" % os.getpid())
listener.listen()
if os.fork() == 0:
    os.setuid(65534)
    client = socket.socket(socket.AF_UNIX)
    client.connect(listener.getsockname())
    client.recv(1)
    os._exit(0)
peer = listener.accept()[0]
sys.exit(struct.unpack("3i", peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[1] != 65534)
""",
    # Tells where a sparse file has data. Without it, all its holes are read.
    "SEEK_DATA": """
import os, tempfile
with tempfile.TemporaryFile() as file:
    file.write(b"data")
    file.flush()
    os.lseek(file.fileno(), 0, os.SEEK_DATA)
""",
    # ls(1) and stat(1) of GNU look at files with statx(2). The programs of Debian 12 ask gVisor for more than it has.
    "working ls": """
import subprocess
subprocess.run(["ls", "-d", "/"], stdout=subprocess.DEVNULL, check=True)
""",
    # gVisor counts in ticks of 10 ms, and counts the time in which a process waits for a processor.
    "exact processor time": """
import time
start = time.process_time()
while (now := time.process_time()) == start:
    pass
sys.exit(now - start > 0.001)
""",
    # It may be missing, and Ubuntu 24.04 and many containers forbid its namespaces.
    "bubblewrap": """
import subprocess
from pytest_flux.system.optional_features import become_subreaper
subprocess.run("bwrap --unshare-user-try --ro-bind / / --dev /dev --proc /proc true".split(), check=True)
sys.exit(not become_subreaper())
""",
    # A machine may grant them to bubblewrap alone.
    "user namespaces": """
import subprocess
subprocess.run(["unshare", "-Urm", "true"], check=True)
""",
    # Tasks can be bound only to real cores. Other tests set cores= instead.
    "second core": """
from pytest_flux.embedded.broker.resource.discovery import core_count
sys.exit(core_count() < 2)
""",
    # On Linux, trio takes epoll for granted. The lane macos-like removes it.
    "backend for trio": """
import select
sys.exit(sys.platform == "linux" and not hasattr(select, "epoll"))
""",
    # Containers may have version 1, or none.
    "cgroup version 2": """
sys.exit(" cgroup2 " not in open("/proc/mounts").read())
""",
}
"""Programs whose exit code is 0 if the system has it."""


@functools.cache
def lacks(what: str) -> bool:
    """Whether the system does not have ``what``."""
    program = f"import sys\n{QUESTIONS[what]}"
    return subprocess.run([sys.executable, "-c", program], stderr=subprocess.DEVNULL, check=False).returncode != 0


def require(what: str) -> None:
    """Skip the test if the system lacks ``what``. In CI, a skip would leave the sandbox untested without notice."""
    if not lacks(what):
        return
    if os.environ.get("CI") and what in ("bubblewrap", "user namespaces") and not lacks("subreapers"):
        pytest.fail(
            f"CI is set, but the system has no {what}: install bubblewrap, and allow user namespaces", pytrace=False
        )
    pytest.skip(f"the system has no {what}")


def peak_memory(pid: int) -> int:
    """The most memory that a process has had, in bytes. gVisor forgets it, and has only what the process has now."""
    sizes = re.search(r"^Vm(?:HWM|RSS):\s+(\d+)", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)
    assert sizes is not None
    return int(sizes[1]) << 10


def read_terminal(leader: int, has_ended: Callable[[], object], limit: float = 60.0) -> Iterator[bytes]:
    """Yield what a program writes to a pseudo-terminal until it has ended.

    Most systems end the output with an error then. gVisor does not end it.
    """
    deadline = time.monotonic() + limit
    with suppress(OSError):
        while time.monotonic() < deadline:
            is_last = has_ended()
            if select.select([leader], [], [], 0.1)[0]:
                yield os.read(leader, 1 << 16)
            elif is_last:
                return
