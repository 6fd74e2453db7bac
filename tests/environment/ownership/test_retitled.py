"""Programs that overwrite their environment with a title."""

import shutil
from pathlib import Path

import pytest

from pytest_flux.environment.ownership.process import identify
from tests.environment.ownership.processes import end

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("perl"), reason="needs perl")]

SOURCE = """
    import os, subprocess

    SERVER = '$0 = "server"; $worker = fork || work(); print "$$ $worker\\\\n"; close STDOUT; sleep 100;'
    SERVER += "sub work { close STDOUT; sleep 100; exit }"

    def start(name, *prefix, **options):
        server = subprocess.Popen([*prefix, "perl", "-e", SERVER], stdout=subprocess.PIPE, **options)
        with open(name, "wb") as file:
            file.write(server.stdout.readline())

    def test_starts(%s):
        start("inherited")
        start("given", env=dict(os.environb))
        start("own", env={name: value for name, value in os.environ.items() if "FLUX" not in name})
        start("cleared", "env", "-i", "A=b")
"""


@pytest.mark.parametrize(
    ("fixture", "options", "left"),
    [
        ("flux_instance", ["--flux-environ=test"], {"own", "cleared"}),
        ("", ["--flux-environ=session"], {"own", "cleared"}),
        ("flux_instance", ["--flux-environ=test", "--flux-keep-programs"], {"inherited", "given", "own", "cleared"}),
    ],
)
def test_a_child_that_had_the_mark_ends_with_its_forks(pytester, run_pytest, fixture, options, left):
    pytester.makepyfile(SOURCE % fixture)
    result = run_pytest("--flux-broker=embedded", *options)
    names = ("inherited", "given", "own", "cleared")
    processes = [(name, identify(int(pid))) for name in names for pid in Path(name).read_text().split()]
    running = [name for name, process in processes if process.is_running()]
    for _, process in processes:
        end(process)
    result.assert_outcomes(passed=1)
    assert sorted(running) == sorted([*left, *left])
