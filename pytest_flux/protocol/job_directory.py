"""The name of ``FLUX_JOB_TMPDIR``, the directory that each job shell creates for its job.

The name is ``jobtmp-SHELL-JOBID``. Newer releases of flux-core add a random suffix, as in ``jobtmp-0-ƒ2-aB3xYz``.
A batch job runs a copy of its script in this directory, so the name also appears in the messages of that script.
"""

from __future__ import annotations

PREFIX = "jobtmp-"

NAME_PATTERN = rf"{PREFIX}[0-9]+-[fƒ](?P<job>[1-9A-HJ-NP-Za-km-z]{{1,11}})(?:-[0-9A-Za-z]{{6}})?"
"""A regular expression for the whole name. The group ``job`` is the job's id in F58, without its first letter."""

SCRIPT_PATTERN = rf"/{PREFIX}[^/]+/script"
"""A regular expression for the end of a batch script's path. It also matches an id that a locale has garbled."""


def make_name(shell: int, job: str, suffix: str = "") -> str:
    """The name for a shell of the job whose id in F58 is ``job``."""
    name = f"{PREFIX}{shell}-{job}"
    return f"{name}-{suffix}" if suffix else name
