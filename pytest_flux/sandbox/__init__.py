"""``sandbox=``: a private view of the file system for the jobs and programs of an instance.

``policy.py`` decides what the view contains, ``mounts.py`` turns that into a table of mounts, and ``bubblewrap.py``
into a command. ``view.py`` stores the result in the rundir, and translates paths for the processes outside.
``copies.py`` fills the directories of ``sandbox_copy=``. ``access.py`` is the test's way in, and ``link_guard.py``
keeps it from leaving through a job's link. ``originals.py``, ``existing_files.py`` and ``scripts.py`` concern the
stand-ins, the test's own code and the scripts that run outside the sandbox.
"""

from pytest_flux.system.unpatched import os

MARKER = "/.pytest-flux-sandbox"
"""In a sandbox, this is a link to its directory. Unlike a variable, it reaches every nested instance."""

STORAGE = "root"
"""The subdirectory of a sandbox's directory that holds the private files. Inside, it is a link to the root."""

MIRROR = "/.pytest-flux-original"
"""A read-only view of the real machine, in sandboxes that replace real files with links."""


def is_inside() -> bool:
    """Whether this process runs in a sandbox."""
    return os.path.islink(MARKER)


def own_directory() -> str:
    """The directory of the sandbox in which this process runs; empty if there is none."""
    return os.readlink(MARKER) if is_inside() else ""


class SandboxError(ValueError):
    """A sandbox cannot be set up. The message has the cause and the remedy."""
