"""The codes of the leniencies about jobs, and the correct programs that resemble their cases."""

import pytest

import pytest_flux
from tests.findings.support import avoids, produces, recorded

pytestmark = pytest.mark.slow

_TOGETHER = """
echo 'touch up$FLUX_JOB_CC; until [ -e up1 ] && [ -e up2 ]; do sleep 0.01; done; echo $FLUX_JOB_CC' >job.sh
flux submit --cc=1-2 --quiet --wait --output=log {} sh job.sh; sort log
"""
_CORRECT = {
    "append mode": (_TOGETHER.format("-o output.mode=append"), "1\n2\n"),
    "one file for two nodes": ("flux run -N2 --output=log echo a; cat log", "a\na\n"),
    "one file for two streams": ("flux run --output=log sh -c 'echo a; echo b >&2'; sort log", "a\nb\n"),
    "one job after another": ("for x in a b; do flux run -N2 --output=log echo $x; done; cat log", "b\nb\n"),
    "closed pipe": ("echo a >f; mkfifo p; cat f >p & exec <p; wait; flux run cat", "a\n"),
    "bulk input": ("seq -f %0999g 400 >f; cat f | flux run cat | cmp - f", ""),
    "unbuffered dialogue": (
        "mkfifo i o; flux run -u head -n1 <i >o & exec 3>i 4<o; echo a >&3; head -n1 <&4; exec 3>&-; wait",
        "a\n",
    ),
    "repeated fulfilled start": (
        """id=$(flux submit --wait-event=start sleep 1000)
        flux run --dependency=afterstart:$id --dependency=afterstart:$id echo a; flux cancel $id""",
        "a\n",
    ),
    "path with an argument": (
        """printf '#!/bin/sh\\necho $1\\n' >'my job'; chmod +x 'my job'; flux alloc -n1 "$PWD/my job" a""",
        "a\n",
    ),
    "converted input": ("flux bulksubmit --dry-run '{0!s:0>3}' ::: 1", "bulksubmit: submit 001\n"),
    "filter in capitals": ("flux jobs -n --filter=TIMEOUT", ""),
}


def notices(found):
    # A lost race is only a cause. `flux run` itself may lose one if its job ends before the input does.
    return {finding.code for finding in found} - {"race-lost"}


def run(script, directory, **settings):
    with recorded() as found, pytest_flux.start(2, broker="embedded", cores=2, **settings) as flux:
        done = flux.run(["sh", "-ec", script], cwd=directory, input="", check=True)
    return done.stdout, notices(found)


def test_jobs_on_one_node_overwrite_each_other(tmp_path):
    assert run(_TOGETHER.format(""), tmp_path)[0] in ("1\n", "2\n")


@produces("output-file-shared")
def test_a_file_of_jobs_on_several_nodes_is_only_reported(tmp_path):
    assert run(_TOGETHER.format("-N2 -n2"), tmp_path, pedantic=True) == ("1\n1\n2\n2\n", {"output-file-shared"})


@avoids("job-not-portable", "output-file-shared")
@pytest.mark.parametrize("is_pedantic", [False, True])
def test_correct_programs_pass_in_silence(tmp_path, is_pedantic):
    with recorded() as found, pytest_flux.start(2, broker="embedded", cores=2, pedantic=is_pedantic) as flux:
        for name, (script, expected) in _CORRECT.items():
            (tmp_path / name).mkdir()
            done = flux.run(["sh", "-ec", script], cwd=tmp_path / name, input="")
            assert (done.returncode, done.stdout) == (0, expected), (name, done.stderr)
    assert notices(found) == set()


@produces("job-not-portable")
def test_a_shape_for_copies_is_only_reported(tmp_path):
    script = "flux submit --cc=2 --quiet --watch --resources-shape=slot={cc}/core echo a"
    assert run(script, tmp_path, pedantic=True) == ("a\na\n", {"job-not-portable"})


def test_an_older_site_does_not_hold_input_back(tmp_path):
    script = "export PYTEST_FLUX_SITE_VERSION=0.86.0\n" + _CORRECT["unbuffered dialogue"][0].replace(" -u ", " ")
    assert run(script, tmp_path) == ("a\n", set())


def test_a_batch_script_runs_below_a_tmpdir_with_a_space(tmp_path):
    (tmp_path / "a b").mkdir()
    script = 'flux job status $(flux batch -n1 --output=log --wrap "echo \\$0"); cat log'
    stdout, codes = run(script, tmp_path, rundir=tmp_path / "a b")
    assert "/a b/" in stdout
    assert codes == set()


def test_a_job_with_a_repeated_dependency_never_starts_at_an_older_site():
    with pytest_flux.start(broker="embedded", conf={"pytest-flux": {"flux-version": "0.90.0"}}) as flux:
        first = flux.submit(["true"], urgency=0)
        second = flux.submit(["true"], dependency=[f"afterany:{first.id}"] * 3)
        first.cancel()
        assert second.wait() == "FAILED"
        events = flux.run(f"flux job eventlog {second}").stdout
        assert (events.count("Failed to remove dependency"), " start" in events) == (1, False)
