"""Which `flux` a job gets."""

from __future__ import annotations

import pytest

from pytest_flux.embedded.broker.exec import job_path
from pytest_flux.environment import login_shell


@pytest.fixture
def root(tmp_path, monkeypatch):
    """Directories with a `flux`. The broker runs in "own", and found "installed" on its PATH."""
    for name in ("own", "other", "installed", "chosen", "own/jobtmp-0-1/inner"):
        (tmp_path / name / "bin").mkdir(parents=True)
        (tmp_path / name / "bin/flux").touch(0o755)
    for name in ("own/local-0", "other/local-0", "chosen/local-notes", "chosen/build-1"):
        (tmp_path / name).touch()
    monkeypatch.setenv("PATH", f"{tmp_path}/installed/bin")
    return tmp_path


@pytest.mark.parametrize(
    ("given", "submitter", "expected"),
    [
        ("missing", "own", "missing"),
        ("installed", "other", "own installed"),
        ("installed own", "own", "installed own"),
        ("chosen", "other", "chosen"),
        ("other chosen", "other", "own chosen"),
        ("own/jobtmp-0-1/inner chosen", "own", "own chosen"),
        ("missing own", "own", "missing own"),
    ],
)
def test_a_job_gets_our_flux_unless_another_was_chosen(root, given, submitter, expected):
    def path_of(names):
        return ":".join(f"{root}/{name}/bin" for name in names.split())

    environ = {"PATH": path_of(given), "FLUX_URI": f"local://{root}/{submitter}/local-0"}
    assert job_path.with_our_flux(environ, f"{root}/own")["PATH"] == path_of(expected)


@pytest.mark.parametrize(
    ("path", "gets_ours"), [("/app/bin", False), ("/app/bin:/usr/bin/", True), ("/app/bin:/b:/a/", True)]
)
def test_a_job_gets_our_flux_only_if_a_cluster_could_have_one(root, monkeypatch, path, gets_ours):
    monkeypatch.setattr(job_path, "first_on_path", lambda name, path: None)
    monkeypatch.setenv("PATH", "/a:/b")
    environ = job_path.with_our_flux({"PATH": path}, f"{root}/own")
    assert (environ["PATH"] != path) == gets_ours


def test_a_job_without_flux_on_its_path_still_gets_the_bindings(root):
    without = job_path.with_our_flux({"PATH": "/app/bin"}, f"{root}/own")
    usual = job_path.with_our_flux({"PATH": f"{root}/installed/bin"}, f"{root}/own")
    assert without["PYTHONPATH"] == usual["PYTHONPATH"]


def test_a_job_without_path_gets_none(root):
    assert job_path.with_our_flux({}, f"{root}/own") == {}


def test_login_shells_keep_our_flux():
    environ = {"PATH": "/own/bin:/usr/bin"}
    job_path.keep_in_login_shells(environ, "/own")
    assert login_shell.kept_directories(environ) == ["/own/bin"]
