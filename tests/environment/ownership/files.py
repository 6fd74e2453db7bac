"""Files for the tests of guards: our own, and those of another user."""

import os
from types import SimpleNamespace

from pytest_flux.system import unpatched


def give_away(path, monkeypatch):
    """Make a file another user's. Only root can do that, so for other users, change what our code sees."""
    stranger, original = os.geteuid() + 1, os.lstat(path)

    def disguise(status):
        if not os.path.samestat(status, original):
            return status
        fields = {name: getattr(status, name) for name in dir(status) if name.startswith("st_")}
        return SimpleNamespace(**{**fields, "st_uid": stranger})

    try:
        os.lchown(path, stranger, -1)
    except OSError:
        monkeypatch.setattr(unpatched.os, "lstat", lambda name, **options: disguise(os.lstat(name, **options)))
        monkeypatch.setattr(unpatched.os, "fstat", lambda descriptor: disguise(os.fstat(descriptor)))


def make_directory(path, mode=0o700):
    """Create a directory that contains the file ``data``."""
    path.mkdir()
    path.chmod(mode)
    (path / "data").touch()
    return path
