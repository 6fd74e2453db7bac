"""With release 0.2.0, pytest exits after a stall. This test passes on it, and must keep passing unedited."""

import pytest


@pytest.mark.slow
def test_the_workers_of_a_stalled_test_do_not_block_the_exit(pytester):
    pytester.makepyfile("""
        import multiprocessing, subprocess, threading, time
        from concurrent.futures import ProcessPoolExecutor

        def test_tool(flux_instance):
            multiprocessing.Process(target=time.sleep, args=[90]).start()
            ProcessPoolExecutor(1).submit(time.sleep, 90)
            threading.Thread(target=subprocess.run, args=[["sleep", "90"]]).start()
            threading.Event().wait()
    """)
    result = pytester.runpytest_subprocess("--flux-broker=embedded", "--flux-stall-timeout=2", timeout=60)
    result.assert_outcomes(failed=1)
