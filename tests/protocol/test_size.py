import pytest

from pytest_flux.protocol.size import format_size, parse_size


@pytest.mark.parametrize(
    ("text", "size"),
    [
        *[("0", 0), ("17", 17), ("1k", 1024), ("1K", 1024), ("2M", 2 << 20), ("1.5G", 3 << 29), ("0x10", 16)],
        *[("15E", 15 << 60), ("16E", None), ("1m", None), ("-1", None), ("-0", None), ("", None), ("K", None)],
        *[("1KK", None), ("1_0", None), ("nan", None), ("1 M", None), ("9" * 5000, None)],
        *[("1e3", 1000), ("1E3", 1000), ("25e-1K", 2560), ("1e", None), ("1e999", None), ("inf", None)],
        *[("0x1E", 30), ("0x1K", 1024), ("010", 8), ("010K", 8192), ("09", 9), ("010.0", 10), ("0b1", None)],
    ],
)
def test_flux_core_reads_the_same(text: str, size: int | None) -> None:
    assert parse_size(text) == size


def test_the_largest_unit_is_written() -> None:
    assert [format_size(size) for size in (0, 1023, 1024, 1536, 1 << 30)] == ["0", "1023", "1K", "1.5K", "1G"]


@pytest.mark.parametrize("size", [0, 1, 1023, 1 << 10, 3 << 29, 15 << 60])
def test_a_written_size_is_read_again(size: int) -> None:
    assert parse_size(format_size(size)) == size
