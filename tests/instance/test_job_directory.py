"""A relative ``cwd=`` of submit()."""

from __future__ import annotations

import pytest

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


@pytest.mark.slow
def test_output_files_are_found_from_the_directory_of_the_brokers(engine, tmp_path, monkeypatch):
    for place in ("brokers/batch/step", "test/batch/step", "test/step"):
        (tmp_path / place).mkdir(parents=True)
    for place in ("test", "test/batch", "test/batch/step", "test/step"):
        (tmp_path / place / "log").write_text("another file")
    monkeypatch.chdir(tmp_path / "brokers")
    with pytest_flux.start(broker=engine) as flux:
        monkeypatch.chdir(tmp_path / "test")
        script = "echo outer; flux run --cwd=step --output=log sh -c 'echo $((6 * 7)); exit 1'"
        flux.run(["flux", "batch", "-n1", "--cwd=batch", "--output=log", "--wrap", script], check=True)
        [batch] = flux.wait_all()
        [step] = batch.jobs
        assert batch.output(files=True).stdout.startswith(b"outer\n")
        assert (step.cwd, step.output(files=True).stdout) == ("step", b"42\n")
        for story in (batch.story(), step.story()):
            assert "brokers/batch/step/log" in story
            assert "another file" not in story


@pytest.mark.slow
def test_a_job_with_an_empty_directory_has_no_output_file_in_ours(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "log").write_text("another file")
    with pytest_flux.start(broker="embedded") as flux:
        flux.run("flux run --cwd= --output=log echo new", check=True)
        with pytest.raises(FileNotFoundError):
            len(flux.jobs[0].output(files=True).stdout)
    assert (tmp_path / "log").read_text() == "another file"
