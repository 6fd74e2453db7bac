"""Commands that look reasonable, but fail on flux-core. Each stands beside a form that works."""

import pytest

import pytest_flux
from pytest_flux.client.jobspec import from_command

pytestmark = pytest.mark.slow

_COMMANDS = {
    "separator without a script": (
        "echo '#!/bin/sh' | flux batch -n1 --dry-run --",
        1,
        "echo true | flux batch -n1 --dry-run --wrap --",
    ),
    "NaN in an event": (
        """flux kvs eventlog append log event '{"a": NaN}'""",
        1,
        """flux kvs eventlog append log event '{"a": "NaN"}'""",
    ),
    "NUL in a small archived file": (
        r"printf 'a\0b' >a && flux archive create a && rm a && flux archive extract",
        1,
        r"printf 'a\0b' >b && flux archive create -nb --small-file-threshold=0 b && rm b && flux archive extract -nb",
    ),
    "archived name that is not UTF-8": (
        r"echo a >$(printf 'a\377') && flux archive create a?",
        1,
        r"echo a >$(printf 'b\303\251') && flux archive create -n b b*",
    ),
    "force three times": (
        "flux resource drain 1 old && flux resource drain -fff 1 new",
        1,
        "flux resource drain -ff 1 new",
    ),
    "available hosts in a job": (
        "flux run --requires=rank:1 flux hostlist avail",
        1,
        "flux run -N2 flux hostlist avail",
    ),
    "batch job without flux": (
        "flux job status $(flux batch -n1 --env=PATH=$PWD/bin --wrap :)",
        127,
        'flux job status $(flux batch -n1 --env="PATH=$PWD/bin:$PATH" --wrap :)',
    ),
    "job without flux": (
        "flux run --env=PATH=$PWD/bin /bin/sh -c 'flux getattr size'",
        127,
        """flux run --env="PATH=$PWD/bin:$PATH" /bin/sh -c 'flux getattr size'""",
    ),
    "batch job without cores": ("flux batch -n1 -c0 --dry-run --wrap :", 1, "flux submit -c0 --dry-run true"),
    "allocation without cores": ("flux alloc -n1 -c0 --dry-run true", 1, "flux alloc -n1 --dry-run true"),
    "pgrep by queue": ("flux pgrep -q batch sleep", 2, "flux run true && flux pgrep -a true"),
    "pkill by queue": ("flux pkill --queue=batch sleep", 2, "flux submit sleep inf && flux pkill sleep"),
}


@pytest.mark.parametrize("name", _COMMANDS)
def test_only_the_right_form_succeeds(engine, monkeypatch, tmp_path, name):
    wrong, status, right = _COMMANDS[name]
    monkeypatch.setenv("PATH", engine.environ()["PATH"])
    with pytest_flux.start(2, broker=str(engine)) as flux:
        assert flux.run(wrong, cwd=tmp_path, errors="replace").returncode == status
        flux.run(right, cwd=tmp_path, check=True)


@pytest.mark.parametrize(
    ("entry", "name", "status"),
    [({"size": 5}, "data", "COMPLETED"), ({"size": 4}, "data", "FAILED"), ({"path": "other"}, "other", "COMPLETED")],
)
def test_the_size_and_path_of_a_file_in_a_jobspec(engine, monkeypatch, entry, name, status):
    monkeypatch.setenv("PATH", engine.environ()["PATH"])
    jobspec = from_command(["sh", "-c", f'test -s "$FLUX_JOB_TMPDIR/{name}"'])
    file = {"mode": 0o100600, "data": "hello", "encoding": "utf-8", **entry}
    jobspec["attributes"]["system"]["files"] = {"data": file}
    with pytest_flux.start(broker=str(engine)) as flux:
        job = flux.submit(jobspec)
        job.wait()
        assert job.status == status
