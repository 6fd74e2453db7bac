"""``python -m tests.release_check.changed_tests CHECKOUT``: list the test files that changed since the last release.

Only final versions count. A development version has passed only a sample of the slow tests, and is recorded before
its own check, which would then find that nothing has changed.
"""

import json
import subprocess
import sys

from packaging.version import Version

RECORD = "tests/release_check/versions.json"
TEST_FILES = ":(glob)tests/**/test_*.py"


def git(checkout, *arguments):
    # These settings would change the output.
    argv = ["git", "-c", "core.quotePath=false", "-c", "log.showSignature=false", *arguments]
    return subprocess.run(argv, cwd=checkout, stdout=subprocess.PIPE, text=True, check=True).stdout


def last_release(checkout):
    """The commit that recorded the last final version, or an empty string if the history does not reach it."""
    digests = json.loads(git(checkout, "show", f"HEAD:./{RECORD}"))
    version = max((each for each in digests if not Version(each).is_prerelease), key=Version)
    # The first commit of a shallow clone seems to add every file, and must not be taken for the release.
    return git(checkout, "log", "-1", "--format=%H", "--diff-filter=M", f"-S{digests[version]}", "--", RECORD).strip()


def changed_tests(checkout):
    """Their paths, including changes that are not committed. Without the history, any file may have changed."""
    release = last_release(checkout)
    if release:
        tracked = git(checkout, "diff", "--name-only", "--diff-filter=d", release, "--", TEST_FILES)
    else:
        problem = "The last release is not in the history, so all tests count as changed."
        print(problem, "If this clone is shallow, run `git fetch --unshallow`.", file=sys.stderr)
        tracked = git(checkout, "ls-files", "--", TEST_FILES)
    new = git(checkout, "ls-files", "--others", "--exclude-standard", "--", TEST_FILES)
    return sorted((tracked + new).splitlines())


if __name__ == "__main__":
    for path in changed_tests(sys.argv[1]):
        print(path)
