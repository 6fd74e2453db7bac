"""The remedy for a task that cannot start depends on whether its program exists."""

import pytest

from pytest_flux import JobFailed


@pytest.mark.flux(broker="embedded")
@pytest.mark.parametrize("exists", [True, False])
def test_only_an_existing_file_should_be_made_executable(flux_instance, tmp_path, exists):
    if exists:
        (tmp_path / "run.sh").touch()
    with pytest.raises(JobFailed, match="make it executable" if exists else "to replace it") as raised:
        flux_instance.submit(["./run.sh"], cwd=tmp_path).check()
    assert ("make it executable" in str(raised.value)) == exists
