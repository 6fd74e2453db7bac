"""Run the correct tests of ``bodies.py`` with two releases, and find those that no longer pass."""

import shutil
import tempfile
from pathlib import Path

from tests.releases.comparison.projects import SITE
from tests.verdicts import run_session

BODIES = Path(__file__).with_name("bodies.py")
# Many suites run with warnings as errors, and an upgrade must not fail them either.
SETTINGS = "[pytest]\nflux_bindings = true\nflux_stall_timeout = 60\nfilterwarnings = error\n"


def run_bodies(python, flux):
    with tempfile.TemporaryDirectory() as directory:
        project = Path(directory)
        shutil.copy(BODIES, project)
        (project / "site.toml").write_text(SITE)
        (project / "pytest.ini").write_text(SETTINGS)
        return run_session(python, project, [BODIES.name, "-q", "-rs", "--tb=short"], flux=flux)


def find_breaks(before, after):
    """Every pass that has become something else. A skip is as bad as a failure, since it shows nothing."""
    return {
        name: after.get(name, "missing")
        for name, verdict in before.items()
        if verdict == "passed" and after.get(name) != "passed"
    }


def compare(old_python, new_python, flux):
    """Print what has changed on a machine with this `flux` command, or with none. Return whether all is well."""
    old, new = run_bodies(old_python, flux), run_bodies(new_python, flux)
    passed = list(old.verdicts.values()).count("passed")
    if passed <= len(old.verdicts) / 2:
        # Two releases that cannot run the tests agree, but show nothing.
        raise RuntimeError(f"the earlier release passes only {passed} tests:\n{old.output}")
    breaks = find_breaks(old.verdicts, new.verdicts)
    if breaks:
        print(new.output)
    for name, verdict in breaks.items():
        print(f"{name}: passed before, now {verdict}")
    for name, verdict in old.verdicts.items():
        if verdict != "passed":
            print(f"{name} is not compared: {verdict} before, now {new.verdicts.get(name, 'missing')}")
    print(f"{f'with {flux}' if flux else 'without Flux'}: {len(breaks)} of {passed} passing tests broke", flush=True)
    return not breaks
