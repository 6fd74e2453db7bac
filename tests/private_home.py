"""A pytest plugin that gives the suite an empty home directory.

The user's own may hold downloaded bindings, Flux's configuration and shell profiles, all of which change results. And
some tests compile a library, which must not end up in the user's cache.
"""

import os
import shutil
import site
import tempfile
from functools import partial

import pytest

from pytest_flux._safeguards import SNAPSHOT
from pytest_flux.environment.python_path import LIBRARIES

_XDG_HOMES = ("XDG_CACHE_HOME", "XDG_CONFIG_HOME", "XDG_DATA_HOME", "XDG_STATE_HOME")


def pytest_configure(config):
    home = tempfile.mkdtemp(prefix="pf-home-")
    config.add_cleanup(partial(shutil.rmtree, home))
    patch = pytest.MonkeyPatch()
    config.add_cleanup(patch.undo)
    if site.ENABLE_USER_SITE:
        # After `pip install --user`, the packages that we test are there.
        patch.setenv("PYTHONUSERBASE", site.getuserbase())
    # pytest-flux also looks for bindings with the variables that pytest has started with.
    for environ in (os.environ, SNAPSHOT.environ):
        patch.setitem(environ, "HOME", home)
        for name in (*_XDG_HOMES, "ZDOTDIR", LIBRARIES):
            patch.delitem(environ, name, raising=False)
