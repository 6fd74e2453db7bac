"""The files of archives and jobspecs stay inside their target directory (RFC 37)."""

import json
import os

import pytest

import pytest_flux
from pytest_flux.protocol import changes

pytestmark = [pytest.mark.slow, pytest.mark.since(changes.SAFE_FILE_PATHS)]

FILE = {"mode": 0o100644, "size": 4, "encoding": "utf-8", "data": "data"}


@pytest.fixture
def flux(engine):
    with pytest_flux.start(broker=engine) as instance:
        yield instance


@pytest.fixture
def outside(tmp_path):
    """A directory that must stay empty. ``target/link`` leads to it."""
    for name in ("outside", "target"):
        (tmp_path / name).mkdir()
    (tmp_path / "target/link").symlink_to("../outside")
    yield tmp_path / "outside"
    assert os.listdir(tmp_path / "outside") == []


def escapes(outside):
    """Sets of files that would leave their target, by the words of the error."""
    link = {"mode": 0o120777, "encoding": "utf-8", "data": str(outside)}
    return {
        "Path is absolute": {"/dev/null/file": FILE},
        "Path contains '..'": {"../outside/file": FILE},
        "through symlink": {"made": link, "made/below/file": FILE},
    }


def test_extraction_stays_inside(flux, tmp_path, outside):
    for error, files in {**escapes(outside), "symlink": {"link/file": FILE}}.items():
        for archive in (files, [{"path": path, **file} for path, file in files.items()]):
            flux.kvs.put_json("archive.main", archive)
            done = flux.run("flux archive extract --overwrite -C target", cwd=tmp_path)
            assert done.returncode == 1
            assert error in done.stderr
    done = flux.run("flux run -o stage-in.destination=target true", cwd=tmp_path)
    assert "through symlink" in done.stderr
    assert done.returncode == 1


def test_a_link_is_replaced_only_on_request(flux, tmp_path, outside):
    flux.kvs.put_json("archive.main", [{"path": "link", "mode": 0o40755}])
    flux.run("flux archive extract -C target", cwd=tmp_path, check=True)
    assert (tmp_path / "target/link").is_symlink()
    flux.run("flux archive extract --overwrite -C target", cwd=tmp_path, check=True)
    assert not (tmp_path / "target/link").is_symlink()


def test_files_of_a_jobspec_stay_inside(flux, outside):
    for files in escapes(outside).values():
        done = flux.run(["flux", "run", f"--setattr=files={json.dumps(files)}", "echo", "ran"])
        assert (done.returncode, done.stdout) == (1, "")


def test_names_in_an_archive(flux, tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "data/file").write_text("data")
    done = flux.run("flux archive create data/../data/file", cwd=tmp_path)
    assert (done.returncode, done.stderr) == (1, "flux-archive: data/../data/file: path contains '..'\n")
    assert flux.run("flux archive create . && flux archive list", cwd=tmp_path).stdout == "data/file\ndata\n"


def test_names_of_added_files(flux, tmp_path):
    (tmp_path / "file").write_text("data")
    for argument in ("../up=file", "a/../b=file", "/absolute=file", ".=file", "../up:600=text\\n"):
        done = flux.run(["flux", "run", "--dry-run", f"--add-file={argument}", "true"], cwd=tmp_path)
        assert done.returncode == 1
        assert "invalid file name" in done.stderr
    done = flux.run("flux run --dry-run --add-file=./a//./b=file true", cwd=tmp_path, check=True)
    assert list(json.loads(done.stdout)["attributes"]["system"]["files"]) == ["a/b"]
