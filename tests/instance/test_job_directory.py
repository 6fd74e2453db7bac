"""A relative ``cwd=`` of submit()."""

from __future__ import annotations

import pytest_flux
from pytest_flux.instance.attached import attached_instance


def test_relative_directory(engine, tmp_path, monkeypatch):
    project, work = tmp_path.resolve() / "project", tmp_path.resolve() / "work"
    for path in project / "both", project / "examples", work / "both":
        path.mkdir(parents=True)
    monkeypatch.chdir(project)
    with pytest_flux.start(broker=engine) as flux, attached_instance(flux.uri, flux.settings) as attached:

        def directories(cwd):
            return {each.submit(["true"], cwd=cwd, urgency=0).cwd for each in (flux, attached)}

        assert directories("both") == {"both"}
        monkeypatch.chdir(work)
        assert directories(".") == {str(work)}
        assert directories("both") == {str(work / "both")}
        assert directories("later") == {str(work / "later")}
        assert directories("examples") == {"examples"}
        assert directories("{{tmpdir}}") == {"{{tmpdir}}"}
        assert flux.submit("pwd -P", cwd="both").output(text=True).stdout == f"{work}/both\n"
