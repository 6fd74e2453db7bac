"""Without any setting, the isolation closes every place in which a suite can run code."""

import pytest

pytestmark = pytest.mark.slow

CONFTEST = """
    import atexit, os, threading, weakref
    from probes import command, probe as probe_anywhere

    def probe(name, env=None):
        # Under pytest-xdist, each process has jobs of its own.
        probe_anywhere(name + "_of_worker" * ("PYTEST_XDIST_WORKER" in os.environ), env)

    class Destructor:
        def __init__(self):
            self.run, self.command = os.system, command("destructor" + "_of_worker" * is_worker)

        def __del__(self):
            self.run(self.command)

    def outlive():
        threading.main_thread().join()
        probe("late_thread")

    is_worker = "PYTEST_XDIST_WORKER" in os.environ
    saved = dict(os.environ)
    destructor = Destructor()
    probe("conftest")
    atexit.register(probe, "atexit")
    atexit.register(probe, "saved_environment", saved)
    weakref.finalize(Destructor, probe, "finalize")
    threading.Thread(target=outlive).start()

    def pytest_configure(): probe("configure")
    def pytest_sessionstart(): probe("sessionstart")
    def pytest_sessionfinish(): probe("sessionfinish")
    def pytest_unconfigure(): probe("unconfigure")
"""
OF_PROCESS = """
    conftest atexit saved_environment finalize late_thread destructor configure sessionstart sessionfinish unconfigure
""".split()

TESTS = """
    import multiprocessing, os, threading, unittest, pytest
    import probes
    from probes import probe

    probe("import")

    def fixture(scope):
        @pytest.fixture(scope=scope)
        def probing(flux_instance_factory):
            probe(f"{scope}_setup")
            instance = flux_instance_factory()
            yield
            probe(f"{scope}_teardown")

        return probing

    of_session, of_module, of_class, of_function = map(fixture, ["session", "module", "class", "function"])

    def test_fixtures(of_session, of_module, of_class, of_function):
        probe("test")

    def test_blocks(flux_instance):
        with flux_instance.environ():
            assert os.environ["FLUX_URI"] == flux_instance.uri
        probe("after_block")

    def test_thread():
        thread = threading.Thread(target=probe, args=["thread"])
        thread.start()
        thread.join()

    def test_process():
        process = multiprocessing.get_context("spawn").Process(target=probes.probe, args=["process"])
        process.start()
        process.join()

    class TestUnit(unittest.TestCase):
        tearDownClass = classmethod(lambda _: probe("unittest"))

        def test_it(self): pass
"""
OF_TESTS = [
    *"import test after_block thread process unittest".split(),
    *(f"{scope}_{step}" for scope in ("session", "module", "class", "function") for step in ("setup", "teardown")),
]


@pytest.fixture
def users_broker(engine):
    return engine


@pytest.mark.parametrize(("isolate", "workers"), [(True, 0), (True, 1), (False, 1)])
def test_probes_arrive_only_without_isolation(cluster, pytester, isolate, workers):
    pytester.makeconftest(CONFTEST)
    places = {*OF_PROCESS, *OF_TESTS, *(f"{name}_of_worker" for name in OF_PROCESS * workers)}
    cluster.add_jobs(*places)
    pytester.makepyfile(test_it=TESTS)
    options = [] if isolate else ["-oflux_isolate=false", "--flux-environ=no", "--flux-broker=embedded"]
    cluster.python("-m", "pytest", f"-n{workers}", "-Werror", *options).assert_outcomes(passed=5)
    assert cluster.reached() == (set() if isolate else places)
