"""Commands reject an input that they could never send, before it fills the memory."""

import pytest

import pytest_flux
from pytest_flux.protocol.limits import MAX_INPUT

pytestmark = pytest.mark.slow

instance = pytest_flux.flux_instance(broker="embedded", scope="module")


@pytest.mark.parametrize(
    "command",
    [
        "flux batch -n1 huge",
        "flux batch -n1 <huge",
        "flux submit --add-file=huge true",
        "flux submit --env-file=huge true",
        "flux submit --setattr=^key=huge true",
        "flux bulksubmit --sep='\\0' echo :::: huge",
        "flux job submit huge",
        "flux kvs put --raw key=- <huge",
        "flux content store <huge",
        "flux logger <huge",
        "cat huge | flux kvs put --raw key=-",
    ],
)
def test_five_gibibytes(instance, tmp_path, command):
    with (tmp_path / "huge").open("wb") as file:
        file.truncate(5 << 30)
    # Only a pipe has to be read up to the limit.
    kibibytes = 1_000_000 if "|" in command else 200_000
    done = instance.run(f"ulimit -v {kibibytes}; {command}", cwd=tmp_path)
    assert (done.returncode, done.stderr.count("\n")) == (1, 1), done.stderr
    assert f"longer than the limit of {MAX_INPUT} bytes" in done.stderr
