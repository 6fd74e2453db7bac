"""Code that is written for a test's instance never reaches the user's, even with ``flux_isolate = false``."""

import pytest

from tests.findings.support import avoids, produces

pytestmark = pytest.mark.slow

FORMS = ("kept", "local", "wide_stack", "thread", "inner", "factory", "patched", "at_exit")
OPEN_BLOCKS = """
    import contextlib, gc, os, threading, pytest, pytest_flux
    from unittest.mock import patch

    wide = pytest_flux.flux_instance(scope="class")
    kept = {}

    def steps(instance, name):
        with instance.environ():
            try:
                yield
            finally:
                probe(name)

    def leave_open(instance, name):
        kept[name] = steps(instance, name)
        next(kept[name])

    def test_kept(flux_instance):
        leave_open(flux_instance, "kept")

    def test_on_purpose_fails():
        assert os.environ.get("FLUX_URI", os.environ["USERS_URI"]) == os.environ["USERS_URI"]

    def test_close_kept():
        kept.pop("kept").close()

    def test_local(flux_instance):
        generator = steps(flux_instance, "local")
        assert next(generator)

    class TestWideStack:
        @pytest.fixture(scope="class")
        @staticmethod
        def stack():
            with contextlib.ExitStack() as stack:
                yield stack
                probe("wide_stack")

        def test_enter(self, stack, flux_instance):
            stack.enter_context(flux_instance.environ())

        def test_later(self): pass

    def test_thread(flux_instance):
        def work():
            with flux_instance.environ():
                entered.set()
                resume.wait()
                probe("thread")

        entered, resume = threading.Event(), threading.Event()
        kept["thread"] = threading.Thread(target=work), resume
        kept["thread"][0].start()
        entered.wait()

    def test_resume_thread():
        thread, resume = kept.pop("thread")
        resume.set()
        thread.join()

    class TestInsideAnotherBlock:
        @pytest.fixture(scope="class", autouse=True)
        @staticmethod
        def inside(wide):
            with wide.environ():
                yield

        def test_open(self, flux_instance):
            leave_open(flux_instance, "inner")

        def test_still_inside(self, wide):
            assert os.environ["FLUX_URI"] == wide.uri

    def test_close_inner():
        kept.pop("inner").close()

    def test_factory(flux_instance_factory):
        leave_open(flux_instance_factory(), "factory")

    def test_close_factory():
        kept.pop("factory").close()

    def test_patched(flux_instance):
        leave_open(flux_instance, "patched")

    def test_close_under_a_patch():
        gc.collect()
        with patch.dict(os.environ):
            kept.pop("patched").close()

    def test_on_purpose_passes_again():
        probe("on_purpose")

    def test_at_exit(flux_instance):
        import atexit
        leave_open(flux_instance, "at_exit")
        atexit.register(kept["at_exit"].close)
"""


@produces("block-left-open")
def test_the_rest_of_an_abandoned_block_reaches_nothing(cluster):
    cluster.add_jobs(*FORMS, "on_purpose")
    result = cluster.pytest(OPEN_BLOCKS, "-oflux_isolate=false", "--flux-environ=no")
    assert cluster.reached() == {"on_purpose"}
    result.assert_outcomes(passed=15, failed=2)
    result.stdout.fnmatch_lines(
        ["*_ test_on_purpose_fails _*", "*test_it.py::test_kept has left*", "*_ test_local _*"]
    )


@avoids("block-left-open")
def test_a_block_of_the_attached_instance_hides_nothing(cluster):
    source = """
        blocks = []

        def test_open(flux_instance):
            blocks.append(flux_instance.environ())
            blocks[0].__enter__()

        def test_later(flux_instance):
            with flux_instance.environ():
                probe("attached")
    """
    cluster.add_jobs("attached")
    option = "--flux-attach" if cluster.place == "allocation" else "--flux-uri=local:///run/flux/local"
    result = cluster.pytest(source, option, "-oflux_isolate=false")
    assert cluster.reached() == {"attached"}
    assert ("block-left-open" in result.stdout.str()) == (cluster.place == "login")


EXIT_HANDLER = """
    import atexit

    atexit.register(probe, "suite")

    def test_it(): pass
"""
CALLER = """
    import atexit, sys, pytest
    from probes import probe

    atexit.register(probe, "handler_before")
    code = pytest.main(["--flux-broker=embedded", *sys.argv[1:]])
    probe("after")
    atexit.register(probe, "handler_after")
    sys.exit(code)
"""


def test_exit_handlers_of_a_session_reach_nothing(cluster):
    cluster.add_jobs("suite")
    cluster.pytest(EXIT_HANDLER, "-oflux_isolate=false", "--flux-environ=session").assert_outcomes(passed=1)
    assert cluster.reached() == set()


@pytest.mark.parametrize("place", ["allocation"])
def test_exit_handlers_of_an_attached_session_keep_their_instance(cluster):
    cluster.add_jobs("suite")
    cluster.pytest(EXIT_HANDLER, "-oflux_isolate=false", "--flux-environ=session", "--flux-attach").assert_outcomes(
        passed=1
    )
    assert cluster.reached() == {"suite"}


@pytest.mark.parametrize("option", ["--flux-environ=session", "--flux-isolate"])
def test_the_caller_of_main_keeps_its_instance(cluster, pytester, option):
    cluster.add_jobs("suite", "handler_before", "after", "handler_after")
    pytester.makepyfile(caller=CALLER, test_it=f"    from probes import probe\n{EXIT_HANDLER}")
    cluster.python("caller.py", option, "--flux-isolate-by=variables").assert_outcomes(passed=1)
    assert cluster.reached() == {"handler_before", "after", "handler_after"}
