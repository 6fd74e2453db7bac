"""Tell job shells where this machine keeps temporary files.

A job shell distrusts a TMPDIR below a directory that other users can modify. The modes of the directories above
``tmp_path`` say nothing about the tested code, and the workspace of a CI job is often writable by everyone.

Only the brokers and programs of a test's instance get the variable. So it also tells an embedded broker to keep jobs
out of the real ``/tmp``.
"""

from __future__ import annotations

from collections.abc import Mapping, MutableMapping

from pytest_flux.system.unpatched import os

VARIABLE = "PYTEST_FLUX_TMPDIRS"


def add_to(environ: MutableMapping[str, str], base_directory: str | None) -> None:
    """Name the temporary directory of this process, and the parent of ``tmp_path`` if the user has chosen one."""
    from pytest_flux.system.unpatched import tempfile

    directories = [tempfile.gettempdir(), os.path.realpath(tempfile.gettempdir())]
    if base_directory is not None:
        directories.append(base_directory)
    environ[VARIABLE] = os.pathsep.join(dict.fromkeys(directories))


def read(environ: Mapping[str, object]) -> list[str]:
    """The directories that a job's environment names."""
    return list(filter(None, str(environ.get(VARIABLE, "")).split(os.pathsep)))
