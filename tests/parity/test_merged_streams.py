"""The order of stdout and stderr in one pipe, which depends on how each command buffers them."""

import pytest

import pytest_flux
from tests.embedded.commands.jobs.commands import mask

_FAILING = "$(flux submit --flags=waitable sh -c 'exit 3')"
# The job waits until each line is stored, because its shell reads the two streams in no particular order.
_WRITING = """sh -c '
stored() { flux job wait-event -q -W -p output -m stream=$1 $FLUX_JOB_ID data; }
echo first; stored stdout; echo error >&2; stored stderr; echo last'"""
CASES = {
    "wait": (f": {_FAILING}; flux job wait", ["flux-job: task(s) exited", "ID"]),
    "jobs": ("flux jobs -no {id} $(flux submit --wait true) f1", ["JobID f1 unknown", "ID"]),
    "wait-event": (
        "flux job wait-event -v -p exec $(flux submit --wait true) none 2>&1 | tail -n2",
        ["T done", "flux-job: event"],
    ),
    "run": (f"flux run {_WRITING}", ["first", "error", "last"]),
    "watch": (f"PYTHONUNBUFFERED= flux watch $(flux submit {_WRITING})", ["error", "first", "last"]),
    "unbuffered watch": (f"flux watch $(flux submit {_WRITING})", ["first", "error", "last"]),
    "submit --watch": (f"flux submit --watch {_WRITING}", ["ID", "first", "last", "error"]),
    "denied job": ("flux submit --wait -N99 true", ["job.exception", "ID"]),
    "rejected copy": ("flux submit --cc=31-32 --urgency={cc} true", ["cc=32: ", "ID"]),
    "deprecation": ("flux submit --dependency=after:$(flux submit true) true", ["dependency scheme", "ID"]),
    "invalid input": (
        "flux bulksubmit -v --quiet -n{} true ::: 1 x",
        ["flux-bulksubmit: ERROR", "bulksubmit: submit -n1", "bulksubmit: submit -nx"],
    ),
}


@pytest.fixture(scope="module")
def instance(engine):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", engine.environ()["PATH"])
        # Containers set this variable, which only `flux watch` honours.
        patch.setenv("PYTHONUNBUFFERED", "1")
        patch.setenv("LC_ALL", "C.UTF-8")
        # flux-core's validator would look like a process that a test has left behind.
        with pytest_flux.start(broker=engine.name, conf={"ingest": {"validator": {"disable": True}}}) as running:
            yield running


@pytest.mark.parametrize("name", CASES)
def test_order(instance, name):
    script, beginnings = CASES[name]
    lines = mask(instance.run(f"exec 2>&1; {script}").stdout).splitlines()
    assert len(lines) == len(beginnings), lines
    assert all(map(str.startswith, lines, beginnings, strict=True)), lines
