"""The environment in which Python processes join the virtual clock (``clock.follow(processes=True)``).

During the block there is a directory among the scratch files (``clock/following/board.py``). ``PYTEST_FLUX_FOLLOW``
names it, and PYTHONPATH has a ``sitecustomize`` that joins there. Brokers add both to a job's environment if the
directory exists, so it does not matter when or how the job was submitted.
"""

from __future__ import annotations

from pytest_flux.environment import scratch, site_environ
from pytest_flux.environment.child_environment import STARTUP, contribute, withdraw
from pytest_flux.system.sockets import AF_UNIX, SOCK_STREAM, socket
from pytest_flux.system.unpatched import open, os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, MutableMapping

VARIABLE = "PYTEST_FLUX_FOLLOW"

JOB_PATH = "PYTEST_FLUX_JOB_PATH"
"""Under a clock, tasks and batch scripts have this variable. Unlike FLUX_JOB_ID_PATH, it has nothing but job ids."""

_SUFFIX = ".d"


def directory_of(clock_socket: str) -> str:
    """The directory at which processes join the clock whose socket is at ``clock_socket``."""
    rundir, name = os.path.split(clock_socket)
    return os.path.join(scratch.directory_of(rundir), name + _SUFFIX)


def _clock_socket(directory: str) -> str:
    """The inverse of :func:`directory_of`."""
    parent, name = os.path.split(directory)
    return os.path.join(scratch.rundir_of(parent), name.removesuffix(_SUFFIX))


def driver_socket(directory: str) -> str:
    """The socket through which the test wakes processes. Its path is no longer than that of a broker's socket."""
    return f"{_clock_socket(directory)}.s"


def file_log(directory: str) -> str:
    """The log of ``file_times.py``, which outlasts the block."""
    return f"{directory.removesuffix(_SUFFIX)}.times"


def time_file(directory: str) -> str:
    """The file from which shells read the time (``embedded/broker/clock/readings.py``)."""
    return f"{directory.removesuffix(_SUFFIX)}.now"


def state_file(directory: str) -> str:
    """The file from which ``date`` reads the exact time (``embedded/broker/clock/readings.py``)."""
    return f"{directory.removesuffix(_SUFFIX)}.state"


def readings_file(directory: str) -> str:
    """The file to which ``date`` appends a byte whenever it shows a fraction of a second."""
    return f"{directory.removesuffix(_SUFFIX)}.readings"


def record_of_test(directory: str) -> str:
    """The file with the start and the directories of the test (``clock/following/protected_files.py``)."""
    return f"{directory.removesuffix(_SUFFIX)}.test"


def future_stamps(directory: str) -> str:
    """The list of the files whose times a program has set in the future (``file_times.py``)."""
    return f"{directory.removesuffix(_SUFFIX)}.future"


def guessed_stamps(directory: str) -> str:
    """The file that exists if a process has had to guess the time of a file in this block (``file_times.py``)."""
    return f"{directory}/guessed"


def job_list(directory: str) -> str:
    """The list of the jobs that were active when the last block ended (``embedded/broker/clock/outliving.py``)."""
    return f"{directory.removesuffix(_SUFFIX)}.jobs"


def job_key(job: str) -> str:
    """How that list names a job, given its id in F58, whose first letter depends on the locale."""
    return job.lstrip("fƒ")


def job_path(environ: Mapping[str, str]) -> str:
    """The ids of the job to which an environment belongs and of the jobs around it; empty outside jobs."""
    return environ.get(JOB_PATH, "")


def has_outlived(environ: Mapping[str, str], directory: str) -> bool:
    """Whether an environment belongs to a job in that list, or to a job inside one."""
    try:
        with open(job_list(directory)) as file:
            keys = set(file.read().split())
    except OSError:
        return False
    return not keys.isdisjoint(map(job_key, job_path(environ).split("/")))


def invite(environ: MutableMapping[str, str], directory: str) -> None:
    """Change an environment so that Python programs join at ``directory``."""
    environ[VARIABLE] = directory
    contribute(environ, "startup", STARTUP)


def uninvite(environ: MutableMapping[str, str]) -> None:
    """Undo :func:`invite`."""
    if environ.pop(VARIABLE, None) is not None and site_environ.HOSTS_FILE not in environ:
        withdraw(environ, "startup", STARTUP)


def update(environ: MutableMapping[str, str], clock_socket: str | None) -> None:
    """Let the programs of an instance join its clock if processes follow it now, and no other clock.

    The programs of a job that has outlived the block are invited too, so that they report themselves.
    """
    directory = "" if clock_socket is None else directory_of(clock_socket)
    if directory and (os.path.isdir(directory) or has_outlived(environ, directory)):
        invite(environ, directory)
    else:
        uninvite(environ)


def is_followed(environ: Mapping[str, str]) -> bool:
    """Whether an environment belongs to an instance whose clock processes follow now."""
    directory = environ.get(VARIABLE, "")
    return directory == directory_of(environ.get("PYTEST_FLUX_CLOCK", "")) and os.path.isdir(directory)


def lacks(environ: Mapping[str, str], directory: str) -> bool:
    """Whether an environment needs :func:`invite`. One that belongs to another clock does not."""
    clock = _clock_socket(directory)
    if environ.get("PYTEST_FLUX_CLOCK", clock) != clock or not all(isinstance(name, str) for name in environ):
        return False
    return environ.get(VARIABLE) != directory or not str(environ.get("PYTHONPATH")).startswith(STARTUP)


def move_instance(directory: str, moment: int) -> None:
    """Move the instance to ``moment``, in microseconds since the epoch. Do nothing if the instance has ended."""
    _ask_clock(directory, b'{"reach": %d}\n' % moment)


def set_alarm(directory: str, seconds: float) -> None:
    """Have the instance send SIGALRM to this process after ``seconds``, even if it executes another program."""
    _ask_clock(directory, b'{"alarm": %f, "pid": %d}\n' % (seconds, os.getpid()))


def report_off_clock(directory: str) -> None:
    """Tell the instance that this process runs in real time, if its job has outlived the block."""
    if has_outlived(os.environ, directory):
        _ask_clock(directory, b'{"off_clock": %d}\n' % os.getpid())


def _ask_clock(directory: str, request: bytes) -> None:
    connection = socket(AF_UNIX, SOCK_STREAM)
    try:
        connection.connect(_clock_socket(directory))
        connection.sendall(request)
        connection.recv(64)
    except OSError:
        return
    finally:
        connection.close()
