"""How a report lists the faults that have happened."""

from datetime import UTC, datetime

from pytest_flux.instance.fault_injection.injector import tell


def test_a_line_starts_with_the_whole_date():
    history = [(datetime(2000, 1, 2, 3, tzinfo=UTC), "refuse() begins")]
    assert tell(history) == "2000-01-02 03:00:00 refuse() begins"
