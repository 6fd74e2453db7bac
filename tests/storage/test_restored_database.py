"""A database that replaces an earlier one must be usable."""

from pytest_flux.storage.dump_archive import unpack
from tests.embedded.postmortem.damage import archive_of


def test_a_restored_database_is_writable(tmp_path):
    (path := tmp_path / "content.sqlite").touch(0o400)
    unpack(archive_of(("a", b"1", "")), str(path))
    assert path.stat().st_mode & 0o777 == 0o600
