"""Fill a run directory with a user's files, claim it, and list its content."""

import os

from pytest_flux.launcher.directories import leftovers
from pytest_flux.launcher.directories.rundir import prepare_rundir
from pytest_flux.launcher.spec import LaunchSpec

# Names that an instance uses, or once used, in its run directory, and names that resemble them.
FILES = """
    R pytest-flux.R pytest-flux-topology.xml start-conf.json purged-jobs pytest-flux-findings submissions hosts-0
    .pytest-flux-ascii-only clock.times clock.jobs clock.d/notes nested-jobs/notes .state/notes .recovery/notes
    jobtmp-mine/notes jobtmp-0-foo/notes flux-output/notes program-1/notes shared-data/notes local-7 bin/tool
""".split()


def fill(directory):
    for name in FILES:
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).parent.chmod(0o755)
        (directory / name).write_text("mine")


def content(directory):
    def describe(path):
        return os.readlink(path) if path.is_symlink() else path.read_bytes() if path.is_file() else None

    return {str(path.relative_to(directory)): describe(path) for path in directory.rglob("*")}


def claimed(rundir):
    """Begin a session without the lock, which this process would hold until it exits."""
    prepared = prepare_rundir(LaunchSpec(size=1, rundir=str(rundir)))
    leftovers.make_scratch(prepared.location, prepared.token)
    return prepared
