"""Reading a whole file, up to a limit."""

import errno
import io

import pytest

from pytest_flux.system import bounded_input


@pytest.mark.parametrize("size", [0, 3, 4, 8, 10])
def test_input_within_the_limit(monkeypatch, size):
    monkeypatch.setattr(bounded_input, "_PIECE", 4)
    data = bytes(range(size))
    assert bounded_input.read_all(io.BytesIO(data), "name", 10) == data


def test_a_stream_over_the_limit():
    with pytest.raises(OSError, match="longer than the limit of 10 bytes: 'name'") as error:
        bounded_input.read_all(io.BytesIO(bytes(11)), "name", 10)
    assert error.value.errno == errno.EFBIG


def test_only_the_rest_of_a_file_counts_and_too_much_is_not_read(tmp_path):
    (tmp_path / "file").write_bytes(bytes(11))
    with (tmp_path / "file").open("rb") as file:
        with pytest.raises(OSError, match="limit"):
            bounded_input.read_all(file, "name", 10)
        assert file.read(1) == bytes(1)
        assert bounded_input.read_all(file, "name", 10) == bytes(10)
