"""Files that were there before us survive, even in the places that the user has told us to use."""

import os
import subprocess

import pytest

from pytest_flux.client.report import page
from pytest_flux.launcher.directories.statedir import remove_untold_statedir


def test_a_report_replaces_no_link_or_pipe(tmp_path):
    (tmp_path / "link").symlink_to("target")
    page.write(str(tmp_path / "link"), {})
    os.mkfifo(tmp_path / "pipe")
    with subprocess.Popen(["timeout", "30", "cmp", "pipe", "target"], cwd=tmp_path) as reader:
        page.write(str(tmp_path / "pipe"), {})
    assert (reader.returncode, (tmp_path / "pipe").is_fifo()) == (0, True)


def test_neither_of_two_possible_statedirs_is_removed(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr("pytest_flux.launcher.directories.statedir._others", lambda _: [])
    for name in ("flux-aaaaaa", "flux-bbbbbb"):
        (tmp_path / name).mkdir(0o700)
    remove_untold_statedir(0)
    assert len(os.listdir(tmp_path)) == 2


@pytest.mark.slow
def test_a_passing_run_keeps_the_dump_of_an_earlier_failure(pytester, run_pytest):
    pytester.makepyfile("import os\ndef test(flux_instance): assert os.path.exists('dumps')")
    options = "--flux-broker=embedded", "--flux-dump=failed", "--flux-dump-dir=dumps"
    run_pytest(*options).assert_outcomes(failed=1)
    (dump,) = (pytester.path / "dumps").iterdir()
    before = dump.read_bytes()
    run_pytest(*options).assert_outcomes(passed=1)
    assert [path.read_bytes() for path in dump.parent.iterdir()] == [before]


@pytest.mark.slow
def test_a_slow_dump_replaces_an_earlier_one_and_keeps_its_file_mode(pytester, run_pytest):
    """The timeout applies to each request, not to the whole dump."""
    pytester.makepyfile("""
        import itertools, types
        from pytest_flux.plugin.reports import dumping

        def test(flux_instance):
            dumping.time = types.SimpleNamespace(monotonic=itertools.count(0, 60).__next__, time=dumping.time.time)
            assert False
    """)
    options = "--flux-broker=embedded", "--flux-dump=failed", "--flux-dump-dir=dumps"
    run_pytest(*options).assert_outcomes(failed=1)
    (dump,) = (pytester.path / "dumps").iterdir()
    dump.write_bytes(b"")
    dump.chmod(0o600)
    run_pytest(*options).assert_outcomes(failed=1)
    assert dump.stat().st_size
    assert dump.stat().st_mode & 0o777 == 0o600
