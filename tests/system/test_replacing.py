"""Files that we replace keep their permissions."""

import os

import pytest

from pytest_flux.client.report import page
from pytest_flux.storage.dump_archive import create, unpack
from pytest_flux.system.replacing import replacing
from tests.embedded.postmortem.damage import archive_of


def write_dump(path):
    with create(path) as file:
        file.write(b"new")


@pytest.mark.parametrize("mode", [0o600, 0o664])
@pytest.mark.parametrize(
    "write",
    [write_dump, lambda path: page.write(path, {}), lambda path: unpack(archive_of(("a", b"1", "")), path)],
    ids=["dump", "page", "database"],
)
def test_the_mode_is_kept(tmp_path, write, mode):
    (path := tmp_path / "file.tar").touch()
    path.chmod(mode)
    write(str(path))
    assert path.stat().st_size
    assert path.stat().st_mode & 0o777 == mode
    assert os.listdir(tmp_path) == ["file.tar"]


@pytest.mark.parametrize("directory", ["/dev/fd", "/proc/self/fd"])
def test_the_file_behind_a_descriptor_is_not_replaced(tmp_path, directory):
    with open(log := tmp_path / "log", "wb", buffering=0) as file:
        file.write(b"before ")
        with replacing(f"{directory}/{file.fileno()}") as report:
            report.write(b"report ")
        file.write(b"after")
    assert log.read_bytes() == b"before report after"


def test_redirected_standard_output_is_not_replaced(capfd):
    with replacing("/dev/stdout") as report:
        report.write(b"report")
    assert capfd.readouterr().out == "report"


def test_a_report_waits_for_the_reader_of_a_pipe_that_does_not_block():
    reader, writer = os.pipe()
    with open(reader, "rb"), open(writer, "wb"):
        os.set_blocking(writer, False)
        with replacing(f"/dev/fd/{writer}") as report:
            assert os.get_blocking(report.fileno())
