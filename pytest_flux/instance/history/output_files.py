"""Find and read the files of jobs whose output went to files, as that of every batch job does.

Flux's output log then only names the files, so a search for errors in it finds nothing.

Files are read as they are at the time of the call. If each task or node has its own, they are concatenated in order.
A relative ``--cwd`` starts at the directory of the brokers, which for a step is that of its batch job. So the files
of such a job cannot be found if the brokers run on another host.
"""

from __future__ import annotations

import errno
import glob
import re
import stat
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from pytest_flux.sandbox.output_files import locate_output
from pytest_flux.system.unpatched import open, os

if TYPE_CHECKING:
    from pytest_flux.client.job_follow import JobOutput
    from pytest_flux.instance.history.details import JobDetails

_TAG = re.compile(r"\{\{((?:task|node)[\w.]*)\}\}")
"""The tags that remain in a logged path, because each task or node has its own file."""


def find_files(output: JobOutput, stream: str, job: JobDetails) -> list[str]:
    """Return the paths of the files that a stream went to, in the order of their tasks. Raises OSError."""
    paths = []
    for redirect in {each["path"]: each for each in output.redirects if each["stream"] == stream}.values():
        path = os.path.join(job._directory, redirect["path"])
        if not os.path.isabs(path):
            # A file of that name in our own directory would be another one.
            raise FileNotFoundError(errno.ENOENT, "the job's working directory is unknown", path)
        path = locate_output(redirect, path)
        expanded = expand(path, _tag_values(job)) if _TAG.search(path) else [path]
        paths += [locate_output(redirect, each) for each in expanded]
    return paths


def read_files(paths: Sequence[str]) -> bytes:
    """Return the concatenated content of output files. Raises OSError."""
    return b"".join(map(_read_regular_file, paths))


def _tag_values(job: JobDetails) -> dict[str, Sequence[str]]:
    tasks, hosts = [str(rank) for rank in range(job.tasks or 0)], job.hosts
    of_tasks = dict.fromkeys(("taskid", "task.id", "task.rank", "task.index", "task.localid"), tasks)
    return {**of_tasks, "node.id": [str(index) for index in range(len(hosts))], "node.name": hosts}


def expand(template: str, values: Mapping[str, Sequence[str]]) -> list[str]:
    """Return the existing files that a path with tags stands for, in the order of the tags' ``values``.

    Files with other values, such as those of an earlier job with more tasks, are left out. A tag without ``values``
    matches any text. Raises FileNotFoundError if there is no file.
    """
    parts = _TAG.split(template)
    texts, tags = parts[::2], parts[1::2]
    positions = [{value: index for index, value in enumerate(values.get(tag, ()))} for tag in tags]
    # A host name may contain the text that separates it from the next tag, so the pattern lists the hosts.
    groups = [f"({'|'.join(map(re.escape, values[tag]))})" if tag == "node.name" else "([^/]+?)" for tag in tags]
    pattern = re.compile("".join(re.escape(text) + group for text, group in zip(texts, [*groups, ""], strict=True)))
    found = []
    for path in glob.glob("*".join(map(glob.escape, texts))):
        if match := pattern.fullmatch(path):
            pairs = zip(positions, match.groups(), strict=True)
            order = [known.get(text, -1) if known else 0 for known, text in pairs]
            if min(order) >= 0:
                found.append((order, path))
    if not found:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), template)
    return [path for _, path in sorted(found)]


def _read_regular_file(path: str) -> bytes:
    # Reading a FIFO or a device could block, or take data from the intended reader.
    if not stat.S_ISREG(os.stat(path).st_mode):
        raise OSError(errno.EINVAL, "not a regular file", path)
    with open(path, "rb") as file:
        return file.read()
