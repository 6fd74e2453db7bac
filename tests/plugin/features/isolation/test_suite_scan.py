"""Which suites count as users of pytest-flux, and are isolated without any setting."""

import os

import pytest

from pytest_flux.plugin.features.isolation import suite_files
from pytest_flux.plugin.features.isolation.directories import MAX_LISTINGS
from pytest_flux.plugin.features.isolation.suite_scan import finds_use
from tests.plugin.features.isolation.files import write

USES = [
    "import pytest_flux",
    "def helper():\n    from pytest_flux.faults import drain",
    "pytest_plugins = ['pytest_flux.plugin']",
    "pytest.importorskip('pytest_flux')",
    "def pytest_flux_settings(settings): pass",
    "def pytest_configure(config): config.option.flux_size = 2",
    "@pytest.mark.flux(size=2)\ndef test_it(): pass",
    "pytestmark = mark.flux(4)",
    "@pytest.mark.flux_faults(fault)\ndef test_it(): pass",
    "def test_it(flux_instance): pass",
    "def test_it(flux_instanse): pass",
    "class TestIt:\n    async def test_it(self, *, flux_instance_async): pass",
    "@pytest.fixture(scope='module')\ndef cluster(flux_instance_factory): pass",
    "@pytest.fixture\ndef flux_instance(flux_instance): pass",
    "pytestmark = pytest.mark.usefixtures('flux_instance')",
    "def test_it(request): request.getfixturevalue('flux_executor')",
    "def test_it(flux_instance:",
    "import pytest_flux\n<<<<<<< HEAD",
    "pattern = '\\d'\ndef test_it(flux_instance): pass",
    "\ufeffimport os\r\nimport pytest_flux\r\n",
]
OTHERS = [
    "# We do not use pytest_flux or flux_instance.",
    "import pytest_flux_extras",
    "name = 'pytest_flux'",
    "@pytest.mark.flux\ndef test_it(): pass",
    "@pytest.mark.flux(reason='needs a cluster')\ndef test_it(): pass",
    "def test_it(flux_integral): pass",
    "def submit(flux_instance): pass",
    "@pytest.fixture\ndef flux_instance(): pass\ndef test_it(flux_instance): pass",
    "@fixture(name='flux_executor')\ndef make(): pass\ndef test_it(flux_executor): pass",
    "def pytest_configure(config): config.option.flux_queue = 2",
    "print flux_integral",
    "def pytest_addoption(parser:",
]


def finds(pytester, *arguments):
    return finds_use(pytester.parseconfig(*arguments), list(arguments))


@pytest.mark.parametrize("source", [*USES, *OTHERS])
def test_signs_in_a_file(pytester, source):
    write(pytester.path, {"pytest.ini": "", "tests/helpers.py": source})
    assert finds(pytester) == (source in USES)


@pytest.mark.parametrize("line", ["usefixtures = flux_instance", "required_plugins = pytest-flux>=1"])
def test_signs_in_the_ini_file(pytester, line):
    pytester.makeini(f"[pytest]\n{line}")
    assert finds(pytester) is True


@pytest.mark.parametrize(
    ("user", "arguments", "is_found"),
    [
        ("tests/cluster/test_z.py", ["tests/unit/test_a.py::test_a"], True),
        ("test_z.py", ["tests/unit"], True),
        ("checks/test_z.py", ["-otestpaths=che* tests", "tests"], True),
        ("other/test_z.py", [], True),
        ("other/test_z.py", ["tests"], True),
        ("other/test_z.py", ["tests", "-otestpaths=tests"], True),
        ("other/test_z.py", ["-otestpaths=tests"], True),
        ("other/test_z.py", ["tests/unit", "--rootdir=tests/unit"], True),
        ("other/test_z.py", ["tests/unit", "-c", os.devnull], True),
        ("other/test_z.py", ["--deselect=other", "-ktest_a"], True),
        ("tests/build/test_z.py", [], False),
        ("tests/build/test_z.py", ["tests/build"], True),
        ("python/lib/test_z.py", [], False),
        ("tests/test_z.py", ["-onorecursedirs=. build"], True),
        ("other/old/test_z.py", ["-onorecursedirs=other/old"], True),
        ("other/old/script.py", ["-onorecursedirs=other/old"], False),
        ("runs/1/script.py", ["--ignore=runs"], False),
        ("runs/1/script.py", ["--ignore-glob=r*"], False),
        ("runs/.cache/test_z.py", ["--ignore=runs"], False),
        ("python/lib/test_z.py", ["--ignore=python"], False),
        ("other/test_z.py", ["--ignore=other"], True),
        ("other/a/b/c/d/z_test.py", ["--ignore-glob=*oth*"], True),
        ("other/conftest.py", ["--ignore", "other/"], True),
        ("other/check_z.py", ["--ignore=other", "-opython_files=check_*.py"], True),
        ("tests/flux/helper.py", ["--ignore=tests/flux"], True),
        ("tests/flux/test_z.py", ["--ignore=tests/flux"], True),
        ("src/tests/flux/test_z.py", ["--ignore", "src/tests/flux"], True),
        ("checks/flux/test_z.py", ["--ignore=checks/flux", "-otestpaths=checks"], True),
    ],
)
def test_files_of_the_suite(pytester, user, arguments, is_found):
    files = {"pytest.ini": "", "tests/unit/test_a.py": "", "python/pyvenv.cfg": "", user: "import pytest_flux"}
    write(pytester.path, files)
    os.mkfifo(pytester.path / "tests/pipe.py")
    assert finds(pytester, *arguments) == is_found


@pytest.mark.parametrize("line", ["testpaths = tests", "norecursedirs = other/old"])
def test_the_ini_file_says_what_belongs_to_the_suite(pytester, line):
    files = {"pytest.ini": f"[pytest]\n{line}", "tests/test_a.py": "", "other/old/test_z.py": "import pytest_flux"}
    write(pytester.path, files)
    assert not finds(pytester)


@pytest.mark.parametrize(
    ("start", "arguments", "others", "user", "is_found"),
    [
        ("tests/unit", [], [], "tests/cluster/test_z.py", True),
        ("tests/unit", ["test_a.py"], [], "tests/support/helper.py", True),
        ("tests/unit", [], [], "conftest.py", True),
        ("tests/unit", [], [], "test_cluster/test_z.py", True),
        ("tests/unit", [], [], "neighbor/test_z.py", False),
        ("tests/unit", [], [".git"], "integration/test_z.py", True),
        ("src/a/checks/unit", [], [".git"], "src/a/checks/cluster/test_z.py", True),
        ("checks/unit", [], ["checks/conftest.py"], "checks/cluster/test_z.py", True),
        (".", ["tests"], ["conftest.py", "tests/test_b.py"], "integration/test_z.py", True),
        ("unit", [], ["setup.py"], "integration/test_z.py", True),
        ("unit", [], [".git"], "data/script.py", False),
        ("unit", [], [".git", "neighbor/setup.py"], "neighbor/test_z.py", False),
        ("unit", [], [], "neighbor/test_z.py", False),
        ("tests/mine", [], ["tests/mine/.git"], "tests/neighbor/test_z.py", False),
    ],
)
def test_the_rest_of_a_suite_without_an_ini_file(pytester, monkeypatch, start, arguments, others, user, is_found):
    project = pytester.mkdir("project")
    write(project, {f"{start}/test_a.py": "", **dict.fromkeys(others, ""), user: "import pytest_flux"})
    monkeypatch.chdir(project / start)
    assert finds(pytester, *arguments) == is_found


def test_a_home_directory_under_git_is_no_project(pytester, monkeypatch):
    write(pytester.path, {".git": "", "mine/test_a.py": "", "neighbor/test_z.py": "import pytest_flux"})
    monkeypatch.setenv("HOME", str(pytester.path))
    monkeypatch.chdir("mine")
    assert not finds(pytester)


@pytest.fixture
def listed(monkeypatch):
    """The directories that the scan lists."""
    paths, scandir = [], suite_files.os.scandir
    monkeypatch.setattr(suite_files.os, "scandir", lambda path: paths.append(os.path.realpath(path)) or scandir(path))
    return paths


@pytest.mark.parametrize("has_tests", [False, True])
def test_the_look_at_ignored_data_is_shallow(pytester, listed, has_tests):
    files = {f"other/data/{number}/output/log": "" for number in range(2 * MAX_LISTINGS)}
    user = "test_z.py" if has_tests else "script.py"
    write(pytester.path, {"pytest.ini": "", **files, f"other/flux/a/b/{user}": "import pytest_flux"})
    assert finds(pytester, "--ignore=other") == has_tests
    assert has_tests or sum("/other" in path.removeprefix(str(pytester.path)) for path in listed) == MAX_LISTINGS


def test_the_value_of_a_conftests_option_is_not_taken_for_the_suite(pytester):
    write(pytester.path, {"data/input.txt": "", "tests/test_a.py": "import pytest_flux"})
    assert finds(pytester, "data") is True


@pytest.mark.parametrize("directory", ["data", "../data"])
@pytest.mark.parametrize(("keywords", "is_found"), [("", False), ("action='store_true'", True), ("**more", True)])
def test_only_the_word_after_a_flag_is_a_path(pytester, monkeypatch, directory, keywords, is_found):
    conftest = f"more = {{}}\ndef pytest_addoption(parser): parser.addoption('--data', {keywords})"
    files = {"pytest.ini": "", "tests/conftest.py": conftest, f"{directory}/deep/script.py": "import pytest_flux"}
    write(pytester.mkdir("project"), files)
    monkeypatch.chdir("project")
    arguments = ["-c", "pytest.ini", "tests", "--data", directory]
    found = []

    class Early:
        @pytest.hookimpl(tryfirst=True)
        def pytest_load_initial_conftests(self, early_config, args):
            found.append(finds_use(early_config, args))

    pytester.plugins.append(Early())
    pytester.parseconfig(*arguments)
    assert found == [is_found]


@pytest.mark.parametrize(
    ("start", "marker", "user", "is_found"),
    [
        ("run", "", "src/other/test_z.py", False),
        ("run", "", "src/plain/tests/cluster/test_z.py", True),
        (".", "src/plain/.git", "src/other/test_z.py", False),
        (".", "src/plain/.git", "src/plain/test_z.py", True),
    ],
)
def test_neighbours_of_a_project_without_an_ini_file(pytester, monkeypatch, start, marker, user, is_found):
    test = "src/plain/tests/unit/test_a.py"
    write(pytester.path, {test: "", "run/log": "", marker or "notes": "", user: "import pytest_flux"})
    monkeypatch.chdir(start)
    assert finds(pytester, str(pytester.path / test)) == is_found


def test_each_directory_is_listed_once_despite_links(pytester, listed):
    write(pytester.path, {"pytest.ini": "", **{f"tests/{number}/test_a.py": "" for number in range(20)}})
    for name, target in {"loop": ".", "parent": "../..", "broken": "broken", "twin": "1"}.items():
        (pytester.path / "tests" / name).symlink_to(target)
    assert not finds(pytester, "tests/1", "tests/2/test_a.py")
    below = [path for path in listed if path != str(pytester.path)]
    assert len(below) == len(set(below)) == 21


@pytest.mark.slow
def test_workers_do_not_scan_again(pytester, monkeypatch):
    counter = """
        import os, sys

        def note(event, arguments):
            if event == "open" and str(arguments[0]).endswith("helper.py"):
                os.mkdir(f"read-by-{os.getpid()}")

        sys.addaudithook(note)
    """
    test = "import os\ndef test_it(): assert 'PYTEST_FLUX_SCANNED' not in os.environ"
    write(pytester.path, {"pytest.ini": "", "counter.py": counter, "helper.py": "", "test_a.py": test})
    monkeypatch.setenv("FLUX_URI", "local:///missing")
    pytester.runpytest_subprocess("-p", "counter", "-n2").assert_outcomes(passed=1)
    assert len(list(pytester.path.glob("read-by-*"))) == 1


@pytest.mark.slow
@pytest.mark.parametrize("workers", [0, 1])
def test_a_suite_that_does_not_use_us_keeps_its_flux(cluster, pytester, workers):
    pytester.makepyfile(
        test_it="import probes, pytest\ndef test_it(flux_instance): probes.probe('test'); pytest.skip()"
    )
    pytester.makeconftest("import pytest\n@pytest.fixture\ndef flux_instance(): pass")
    cluster.add_jobs("test")
    result = cluster.python("-m", "pytest", "-Werror", f"-n{workers}")
    result.assert_outcomes(skipped=1)
    result.stdout.no_fnmatch_line("*hidden*")
    assert cluster.reached() == {"test"}


LATE_USES = {
    "plugin": "def test_first(): probes.probe('never')\ndef test_use(site): pass",
    "fixture": "def test_use(request): request.getfixturevalue('flux' + '_instance')",
    "start": "def test_use(): __import__('pytest' + '_flux').start(broker='embedded')",
}


@pytest.mark.slow
@pytest.mark.parametrize("options", ["-n0", "-n1", "-prerunfailures --reruns=1"])
@pytest.mark.parametrize("use", LATE_USES)
def test_a_late_use_stops_the_run(cluster, pytester, use, options):
    if "--reruns" in options:
        pytest.importorskip("pytest_rerunfailures")
    source = f"""import probes, pytest

@pytest.fixture(autouse=True)
def tidy():
    yield
    probes.probe("teardown")

{LATE_USES[use]}
def test_last(): probes.probe("never")
"""
    write(
        pytester.path,
        {"test_it.py": source, ".site/plugin.py": "import pytest\n@pytest.fixture\ndef site(flux_instance): pass"},
    )
    if use != "plugin":
        cluster.add_jobs("teardown")
    result = cluster.python("-m", "pytest", "-pplugin", *options.split(), PYTHONPATH=".site")
    assert (result.ret != 0, result.parseoutcomes().get("passed")) == (True, None)
    result.stdout.fnmatch_lines(["*too late to hide*flux_isolate = true*"])
    result.stdout.no_fnmatch_line("*INTERNALERROR*")
    assert cluster.reached() == set()
