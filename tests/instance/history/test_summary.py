"""The summary of jobs for snapshot tests."""

from __future__ import annotations

import sys
import tempfile

import pytest

import pytest_flux
from pytest_flux.instance.history.summary import Summary, _mask_paths


@pytest.mark.slow
def test_same_text_on_both_engines(engine, tmp_path):
    (tmp_path / "job.sh").write_text(f"#!/bin/sh\n#flux: -t 90m\nflux run cat {tmp_path}/missing\n")
    with pytest_flux.start(broker=engine, timeout=120) as flux:
        first = flux.submit([sys.executable, "-c", ""], name="first", bank="lab")
        flux.run(f"flux batch -N1 --dependency=afterok:{first.id} job.sh --fast", cwd=tmp_path, check=True)
        flux.submit(["echo", f"log.{first}", str(first.id)])
        flux.wait_all()
        flux.submit(["true"], begin_time=4e9)
        expected = """
            #1 first: COMPLETED
                command: python -c ''
                request: 1 task, 1 core, bank lab
            #2 job.sh: FAILED, exit code 1
                script:
                    #!/bin/sh
                    #flux: -t 90m
                    flux run cat <tmp>/missing
                arguments: --fast
                request: 1 whole node, time limit 1.5h
                cwd: <tmp>
                dependencies: afterok:#1
                #2.1 cat: FAILED, exit code 1
                    command: cat <tmp>/missing
                    request: 1 task, 1 core
            #3 echo: COMPLETED
                command: echo 'log.#1' #1
                request: 1 task, 1 core
            #4 true: active
                command: true
                request: 1 task, 1 core
                dependencies: begin-time
        """
        assert flux.jobs.summary() == expected
        assert flux.jobs.summary() != expected.replace("1.5h", "2h")


@pytest.mark.parametrize(
    ("text", "masked"),
    [
        ("-oTMP/pytest-of-me/pytest-7/popen-gw1/test_a0/out", "-o<tmp>/out"),
        ("--in=TMP/tmpa1b2c3d4/x,TMP/other", "--in=<tmp>/x,<tmp>"),
        ("/base/test_a0/tmpa1b2c3d4.sh", "<tmp>/tmpXXXXXXXX.sh"),
        ("/dataTMP/keep /based/x", "/dataTMP/keep /based/x"),
        ("a/b>TMP/c a/b<TMP/c a/b;TMP/c a/b|TMP/c a/b&&TMP/c", "a/b><tmp> a/b<<tmp> a/b;<tmp> a/b|<tmp> a/b&&<tmp>"),
        ("/base/test_a0/in>/base/test_a0/out a/<job>TMP/keep", "<tmp>/in><tmp>/out a/<job>TMP/keep"),
        ("/usr/share/x /usr/shared", "<cwd>/x /usr/shared"),
    ],
)
def test_paths(text, masked, monkeypatch):
    monkeypatch.chdir("/usr/share")
    directory = tempfile.gettempdir()
    assert _mask_paths(text.replace("TMP", directory), "/base") == masked.replace("TMP", directory)


def test_only_common_indentation_is_ignored():
    assert Summary("a\n  b\n") == "\n    a\n      b\n    "
    assert Summary("a\n  b\n") != "a\nb\n"
