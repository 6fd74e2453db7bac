"""The times of the files that a job writes before the clock has ever moved."""

import sys

import pytest

import pytest_flux

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform == "darwin", reason="needs the GNU commands")]


@pytest.mark.parametrize("step", ["true", "sleep 2h"])
def test_a_result_is_not_older_than_its_job(tmp_path, step):
    script = f"""
        start=$(date +%s)
        touch result
        {step}
        echo $(($(stat -c %Y result) - start)) $(find . -name result -newermt "@$start")
    """
    with pytest_flux.start(broker="embedded", clock="manual") as site:
        job = site.submit(["bash", "-c", script], cwd=tmp_path)
        site.wait_all()
        assert job.output(text=True).stdout == "0 ./result\n"
