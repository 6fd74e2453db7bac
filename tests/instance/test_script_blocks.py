"""Where the plain commands of a script go, outside pytest. The user's Flux is only an address here."""

import os
import subprocess
import sys
import textwrap

import pytest

from tests.login_node import skip_on_login_node

pytestmark = pytest.mark.slow

PRELUDE = """
import os, subprocess, threading
from unittest import mock
import pytest_flux

BEFORE = dict(os.environ)
USERS = os.environ["FLUX_URI"]

def start(**settings):
    return pytest_flux.start(broker="embedded", **settings)

def reaches(flux):
    done = subprocess.run(["flux", "getattr", "local-uri"], capture_output=True, text=True)
    return done.stdout.strip() == flux.uri

def uri():
    return os.environ.get("FLUX_URI")
"""

SCRIPTS = {
    "stops in any order": """
        first, second, third = start(), start(), start()
        assert reaches(third)
        second.stop()
        assert reaches(third)
        third.stop()
        assert reaches(first)
        first.stop()
        first.stop()
        assert os.environ == BEFORE
    """,
    "a stop inside with": """
        with start() as flux:
            own = flux.uri
            flux.stop()
            assert uri() == own
            flux.start()
            assert reaches(flux)
        assert os.environ == BEFORE
    """,
    "a kill is no stop": """
        flux = start()
        own = flux.uri
        flux.kill()
        assert uri() == own
        flux.start()
        assert reaches(flux)
        flux.stop()
        assert os.environ == BEFORE
        flux.start()
        assert reaches(flux)
    """,
    "a stop that raises": """
        flux = start()
        flux.program("solver", lambda call: 1 / 0)
        flux.run(["solver"])
        try:
            flux.stop()
        except Exception:
            assert os.environ == BEFORE
        else:
            raise AssertionError("no error")
    """,
    "with enters an older instance": """
        first, second = start(), start()
        with first:
            assert reaches(first)
        assert reaches(second)
    """,
    "other threads and environ() enter nothing": """
        started = []
        thread = threading.Thread(target=lambda: started.append(start()))
        thread.start()
        thread.join()
        assert os.environ == BEFORE
        with started[0].environ():
            start()
            assert reaches(started[0])
        assert os.environ == BEFORE
        os.environ.update(started[0].env)
        start()
        assert reaches(started[0])
    """,
    "an assignment outlasts with, and patches": """
        with start() as flux:
            own = os.environ["FLUX_URI"] = flux.uri
            with mock.patch.dict(os.environ, MODE="rehearsal"), flux.environ():
                pass
        assert uri() == own and os.environ["PATH"] == BEFORE["PATH"]
    """,
    "an assignment outlasts the stops of all instances": """
        first, second = start(), start()
        os.environ["FLUX_URI"] = "local:///elsewhere"
        first.stop()
        second.stop()
        assert uri() == "local:///elsewhere"
    """,
    "an assignment outlasts a stop inside environ()": """
        flux = start()
        own = os.environ["FLUX_URI"] = flux.uri
        with flux.environ():
            flux.stop()
        assert uri() == own
    """,
    "a replaced environment is an assignment": """
        with start() as flux:
            environ = flux.env
            os.environ.clear()
            os.environ.update(environ)
        assert uri() == environ["FLUX_URI"]
    """,
    "restored values are no assignment": """
        other = start()
        with start() as flux:
            for values in ({"MODE": "rehearsal"}, {"FLUX_URI": flux.uri}, other.env):
                with mock.patch.dict(os.environ, values):
                    pass
            with other.environ():
                os.environ["FLUX_URI"] = other.uri
            other.stop()
        assert os.environ == BEFORE
    """,
    "a patch that outlasts its instance is no assignment": """
        flux = start()
        with mock.patch.dict(os.environ, MODE="rehearsal"):
            flux.stop()
        assert reaches(start())
    """,
    "an instance that outlasts a patch does not choose the user's Flux": """
        with mock.patch.dict(os.environ, FLUX_URI="local:///elsewhere"):
            start()
        assert reaches(start())
    """,
    "a chosen instance stays chosen": """
        first = start()
        os.environ.update(first.env)
        with start() as second:
            assert reaches(first)
        third = start()
        os.environ.update(third.env)
        first.stop()
        assert reaches(third)
    """,
    "each instance is assigned in turn": """
        last = None
        for _ in range(2):
            with start() as flux:
                assert uri() == (last or flux.uri)
                last = os.environ["FLUX_URI"] = flux.uri
                assert reaches(flux)
        assert uri() == last
    """,
    "the user's address ends a choice": """
        with start() as flux:
            os.environ["FLUX_URI"] = flux.uri
        os.environ["FLUX_URI"] = USERS
        with start() as flux:
            assert reaches(flux)
        assert uri() == USERS
    """,
    "an address from before the start is the user's": """
        os.environ["FLUX_URI"] = "local:///elsewhere"
        with start() as flux:
            assert reaches(flux)
        assert uri() == "local:///elsewhere"
    """,
    "a child does not inherit the choice": """
        import sys
        os.environ.update(start().env)
        child = "import os, pytest_flux; assert pytest_flux.start(broker='embedded').uri == os.environ['FLUX_URI']"
        subprocess.run([sys.executable, "-c", child], check=True)
    """,
    "variables that the script assigns stay": """
        flux = start()
        os.environ.update(BASH_ENV="/my/functions", FLUX_START_URI="mine")
        flux.stop()
        assert os.environ == BEFORE | {"BASH_ENV": "/my/functions", "FLUX_START_URI": "mine"}
        with start() as flux:
            os.environ["BASH_ENV"] = "/other/functions"
            flux.program("solver")
        assert os.environ == BEFORE | {"BASH_ENV": "/other/functions", "FLUX_START_URI": "mine"}
    """,
    "a guest": """
        flux = start(role="guest")
        assert uri() is None and subprocess.run(["flux", "jobs"]).returncode == 0
        with start() as other, mock.patch.dict(os.environ, MODE="rehearsal"):
            assert reaches(other)
        flux.stop()
        assert os.environ == BEFORE
    """,
}


@pytest.mark.parametrize("name", SCRIPTS)
def test_script(name, tmp_path):
    if name == "a guest":
        skip_on_login_node()
    environ = {**os.environ, "FLUX_URI": f"local://{tmp_path}/users-flux"}
    argv = [sys.executable, "-c", PRELUDE + textwrap.dedent(SCRIPTS[name])]
    done = subprocess.run(argv, env=environ, cwd=tmp_path, capture_output=True, text=True, timeout=200)
    assert (done.returncode, done.stderr) == (0, "")
