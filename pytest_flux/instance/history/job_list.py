"""A list of jobs, with a summary for snapshot tests."""

from __future__ import annotations

from typing import TYPE_CHECKING, ClassVar

if TYPE_CHECKING:
    from pytest_flux.instance.history.summary import Summary
    from pytest_flux.instance.job import Job


class JobList(list["Job"]):
    """A list of jobs in order of submission. Jobs that are submitted later are not added to it."""

    __module__ = "pytest_flux"

    # Internal: the plugin sets this to pytest's --basetemp.
    base_directory: ClassVar[str | None] = None

    def summary(self) -> Summary:
        """Return a description of the jobs and their inner jobs that is the same in every run, for snapshot tests.

        Jobs are numbered, temporary directories become ``<tmp>``, and the current directory becomes ``<cwd>``. The
        result is a string. Comparing it ignores common indentation and surrounding blank lines.
        """
        from pytest_flux.instance.history.summary import summarize

        return summarize(self, self.base_directory)
