"""Fail if flux-core has a release that this package does not follow yet.

``python -m tests.parity.newest_release REPOSITORY``, where REPOSITORY is flux-core's URL or a clone.
"""

import re
import subprocess
import sys

from pytest_flux.protocol.release import FOLLOWED, format_release, parse_release


def check(repository: str) -> None:
    """Exit with a message unless the newest tag is the followed release. Release candidates do not count."""
    command = ["git", "ls-remote", "--tags", "--refs", repository]
    tags = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    releases = [parse_release(tag) for tag in re.findall(r"refs/tags/v(\d+\.\d+\.\d+)$", tags, re.MULTILINE)]
    if parse_release(FOLLOWED) not in releases:
        sys.exit(f"{repository} has no tag v{FOLLOWED}: expected flux-core's repository, with its tags")
    if max(releases) > parse_release(FOLLOWED):
        newest = format_release(max(releases))
        sys.exit(f"flux-core {newest} is out, but we follow {FOLLOWED}: see docs/maintaining/flux-core.rst")


if __name__ == "__main__":
    (argument,) = sys.argv[1:]
    check(argument)
