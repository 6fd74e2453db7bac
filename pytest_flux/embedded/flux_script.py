"""Write the ``flux`` command, a small script that runs this package, into a broker's rundir or elsewhere."""

from __future__ import annotations

import errno

from pytest_flux.environment.shebang import shebang
from pytest_flux.environment.user_coverage import IMPORT_SITE
from pytest_flux.protocol.errors import FluxError
from pytest_flux.system.optional_features import forbids_programs
from pytest_flux.system.package import LIBEXEC, PACKAGE
from pytest_flux.system.unpatched import open, os

# The script imports the same package that the broker is running, even from a source tree. The source tree is at the
# end of the path, so that it hides no other modules. The first entry of the path is removed: it is the directory of
# the script, or the current directory. Garbage collection runs less often, because the imported objects are never
# garbage, and searching them would take a twentieth of a command's time.
_PROGRAM = """\
import gc
import sys
gc.set_threshold(50_000)
if not sys.flags.safe_path:
    del sys.path[0]
{import_site}parent = {parent}
try:
    import pytest_flux
    found = list(pytest_flux.__path__) == [parent + "/pytest_flux"]
except ImportError:
    found = False
if not found:
    for name in [name for name in sys.modules if name.partition(".")[0] == "pytest_flux"]:
        del sys.modules[name]
    sys.path.insert(0, parent)
    import pytest_flux
    sys.path.append(sys.path.pop(0))
from pytest_flux.embedded.entry_points import {function}
sys.exit({function}({argument}))
"""

START_FILE = ".flux.start"
"""If ``bin/flux`` is a link to ``libexec/flux``, this file beside it has the shell command that starts Python."""

_PYTHON_COMMAND = "remote/flux-python"

# Every script of ours, including libexec/flux, contains both. A user's wrapper may contain the import alone.
_PATH_LINE = b"sys.path.append(sys.path.pop(0))\n"
_IMPORT = b"from pytest_flux.embedded.entry_points import "


def write_flux_script(rundir: str, python: str, system_uri: str | None = None) -> None:
    """Write ``RUNDIR/bin/flux``, which runs this package under the interpreter ``python``.

    Like an installed `flux`, the command knows its ``system_uri`` even if the environment has been cleared.

    Several brokers with the same rundir may write the command at the same time, even while it is running. Raises
    FluxError.
    """
    directory = f"{rundir}/bin"
    path = f"{directory}/flux"
    program = program_for("run_in_instance", system_uri)
    if _holds(path, flux_script(python, program)):
        return
    try:
        try:
            os.mkdir(directory, 0o755)
            os.chmod(directory, 0o755)  # the umask may have removed permissions
        except FileExistsError:
            pass
        # The user may have chosen the rundir. A real broker leaves a link here, but never a file.
        if os.path.isfile(path) and not os.path.islink(path) and not is_flux_script(path):
            raise OSError(errno.EEXIST, os.strerror(errno.EEXIST))
        install_script(path, python, program)
    except OSError as error:
        number = error.errno or errno.EIO
        raise FluxError(number, f"rundir cannot write {path}: {os.strerror(number)}") from None


def install_script(path: str, python: str, program: str) -> None:
    """Write a `flux_script`, so that it also works on a file system that runs no programs. Raises OSError."""
    link_python_command(os.path.dirname(path))
    if forbids_programs(os.path.dirname(path)):
        write_script(f"{os.path.dirname(path)}/{START_FILE}", _shell_script(python, program))
        _link(path, "flux")
    else:
        write_script(path, flux_script(python, program))


def _holds(path: str, content: bytes) -> bool:
    """Whether another broker has already written the command, so that it need not be written again."""
    try:
        with open(path, "rb") as file:
            return file.read() == content and bool(os.fstat(file.fileno()).st_mode & 0o100)
    except OSError:
        return False


def link_python_command(directory: str) -> None:
    """Add `flux-python`, which flux-core installs beside `flux`, unless the user has one there. Raises OSError."""
    path = f"{directory}/flux-python"
    if not os.path.lexists(path) or is_python_command(path):
        _link(path, _PYTHON_COMMAND)


def is_python_command(path: str) -> bool:
    """Whether `link_python_command` has created this file."""
    return os.path.islink(path) and os.readlink(path).endswith(f"/pytest_flux/embedded/libexec/{_PYTHON_COMMAND}")


def _link(path: str, program: str) -> None:
    """Make ``path`` a link to a program in libexec. Links work even under the mount option noexec."""
    temporary = _temporary_beside(path)
    os.symlink(f"{LIBEXEC}/{program}", temporary)
    os.rename(temporary, path)


def _temporary_beside(path: str) -> str:
    return os.path.join(os.path.dirname(path), f".flux-{os.getpid()}-{os.urandom(4).hex()}")


def write_script(path: str, content: bytes) -> None:
    """Write a script from `flux_script` to ``path``, atomically. Raises OSError."""
    temporary = _temporary_beside(path)
    descriptor = os.open(temporary, os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_CLOEXEC, 0o755)
    try:
        with open(descriptor, "wb") as file:
            file.write(content)
            os.fchmod(descriptor, 0o755)
        os.rename(temporary, path)
    except OSError:
        os.unlink(temporary)
        raise


def is_flux_script(path: str) -> bool:
    """Whether this is a `flux` script of ours, or a link to one. Raises OSError if it cannot be read."""
    with open(path, "rb") as file:
        text = file.read(1 << 16)
    return _PATH_LINE in text and _IMPORT in text


def flux_script(python: str, program: str) -> bytes:
    """The text of a script that runs the result of `program_for`. Raises FluxError."""
    if not os.path.isabs(python):
        raise FluxError(errno.EINVAL, f"rundir cannot write bin/flux: no path to Python in {python!r}")
    if first_line := shebang(python, "-S"):
        return os.fsencode(first_line + program)
    return _shell_script(python, program)


def program_for(function: str, argument: str | None) -> str:
    """Python code that calls a function of ``entry_points.py``."""
    parent = ascii(os.path.dirname(PACKAGE))
    return _PROGRAM.format(parent=parent, function=function, argument=ascii(argument), import_site=IMPORT_SITE)


def _shell_script(python: str, program: str) -> bytes:
    argument = program.replace("import sys\n", "import sys\ndel sys.argv[0]\n", 1)
    return os.fsencode(f'#!/bin/sh\nexec {_quote(python)} -S -c {_quote(argument)} "$0" "$@"\n')


def _quote(word: str) -> str:
    return "'" + word.replace("'", "'\\''") + "'"
