"""What type checkers refuse and accept."""

from __future__ import annotations

import ast
import importlib.util
import inspect
import json
import re
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import get_args

import pytest

import pytest_flux
from pytest_flux.client.job_follow import reaching
from pytest_flux.instance.run_keywords import RunKeywords
from pytest_flux.protocol import job_state, literals
from tests.plugin.examples import ROOT, SNIPPET, write_snippets

WRONG = {
    'pytest_flux.start(size="3")': "arg-type",
    "pytest_flux.start(siez=3)": "call-arg",
    'flux.submit(["true"], n_tasks=3)': "call-arg",
    'flux.submit(["true"], cores_per_tasks=3)': "call-arg",
    "pytest_flux.start(timeout=[1])": "arg-type",
    "pytest_flux.start(attrs=3)": "arg-type",
    'pytest_flux.mark(size="4")': "arg-type",
    "pytest_flux.flux_instance(size={})": "arg-type",
    'flux.submit(["true"], num_tasks="3")': "arg-type",
    "flux.submit(3)": "arg-type",
    "pytest_flux.mark(siez=3)": "call-arg",
    "pytest_flux.mrak(size=3)": "attr-defined",
    'factory(size="3")': "arg-type",
    "pytest_flux.flux_instance(siez=3)": "call-arg",
}
MISTAKES = [
    'pytest_flux.start(clock="manul")',
    'pytest_flux.mark(role="user")',
    'pytest_flux.mark(scheduler=["simple", "fluxon"])',
    'factory(personality="minimum")',
    'pytest_flux.flux_instance(scope="modul")',
    'pytest_flux.start(broker="embeded")',
    'assert job.state != "FAILED"',
    'assert job.status == "CANCELLED"',
    'assert job.wait().status == "completed"',
    'job.wait("STARTED")',
    "job.wait(30)",
    'flux.wait_status("healthy")',
    'flux.run("true", chek=True)',
    'flux.run("true", env={"OMP_NUM_THREADS": 4})',
    'flux.run(["flux", "run", "-n", 4, "true"])',
    'assert flux.run("hostname", text=False).stdout == "node0"',
    'assert job.output().stdout == "hello"',
    'flux.program("solver", exit_code=1)',
    "assert job.check()",
    'flux.submit("cat", input="some text")',
]
"""Ordinary mistakes in a user's test."""
# Any string may be the path of a broker, or of a file.
UNDETECTABLE = ['pytest_flux.start(broker="embeded")', 'flux.submit("cat", input="some text")']

FIXTURES = {
    "flux_instance": "pytest_flux.FluxInstance",
    "site": "pytest_flux.FluxInstance",
    "flux_instance_factory": "pytest_flux.FluxInstanceFactory",
    "tmp_path": "pathlib.Path",
}
UNANNOTATED = """\
# mypy: allow-untyped-defs, allow-incomplete-defs, allow-untyped-calls, allow-subclassing-any
# mypy: disable-error-code="import-not-found, import-untyped, var-annotated"
"""
RIGHT = """
import pathlib
import pytest_flux

grid = pytest_flux.flux_instance(size=[1, 2], conf=lambda request: {"queues": {}}, autouse=True, scope="module")

@pytest_flux.mark(size=[1, 4], attrs={"a": 1}, fresh=True)
def test_it(flux_instance: pytest_flux.FluxInstance, factory: pytest_flux.FluxInstanceFactory) -> None:
    job: pytest_flux.Job = flux_instance.submit("echo hi", num_tasks=2, time_limit="5m", env={"A": "1"})
    flux_instance.submit(pathlib.Path("/bin/true"), cwd=pathlib.Path("/"))
    flux_instance.submit([pathlib.Path("/bin/echo"), "x"], nodes=1)
    result: pytest_flux.JobResult = job.result()
    output: pytest_flux.JobOutput = job.output()
    kvs: pytest_flux.Kvs = flux_instance.kvs
    other: pytest_flux.FluxInstance = factory(size=3, personality="job")
    async def wait(flux: pytest_flux.AsyncFluxInstance) -> pytest_flux.JobResult:
        async_job: pytest_flux.AsyncJob = await flux.submit("echo hi", nodes=1)
        return await async_job.result()

    with pytest_flux.start(size=3) as flux:
        flux.run("true", check=True)
        text: str = flux.run(["cat", pathlib.Path("-")], input="a", timeout="1m", env=flux.env).stdout
        data: bytes = flux.run("cat", input=b"a", text=False).stdout
    job.wait("running")
    status: pytest_flux.JobStatus = job.status
    pytest_flux.mark(clock=[None, "auto"], role=["owner", "guest"], broker="/opt/flux/bin/flux")
    kept = pytest_flux.start()
    kept.stop()
"""


LINES = [
    "import pytest_flux",
    "def check(flux: pytest_flux.FluxInstance, factory: pytest_flux.FluxInstanceFactory) -> None:",
]
PYRIGHT = {
    "arg-type": "reportArgumentType",
    "call-arg": "reportCallIssue",
    "attr-defined": "reportAttributeAccessIssue",
}


@pytest.fixture
def files(tmp_path: Path) -> Path:
    (tmp_path / "wrong.py").write_text("\n    ".join([*LINES, *WRONG]).replace("    def", "def") + "\n")
    (tmp_path / "right.py").write_text(RIGHT)
    return tmp_path


class AnnotateFixtures(ast.NodeTransformer):
    """The manual leaves out annotations, without which a type checker would accept anything."""

    def visit_arg(self, node: ast.arg) -> ast.arg:
        if node.annotation is None and node.arg in FIXTURES:
            node.annotation = ast.Constant(FIXTURES[node.arg])
        return node


def write_examples(directory: Path) -> None:
    """Write the examples, and the tests in the README and the manual, as files named right_*.py."""
    pages = directory / "pages"
    for page in ROOT.glob("docs/*.rst"):
        (pages / page.stem).mkdir(parents=True)
        write_snippets(page, pages / page.stem)
    readme = SNIPPET.findall((ROOT / "README.rst").read_text(encoding="utf-8"))
    imports = "import pytest, tool\nfrom datetime import timedelta\n"
    (pages / "readme.py").write_text(imports + "".join(map(textwrap.dedent, readme)), encoding="utf-8")
    for path in [*ROOT.glob("examples/*/*.py"), *pages.rglob("*.py")]:
        source = ast.unparse(AnnotateFixtures().visit(ast.parse(path.read_text(encoding="utf-8"))))
        # This example has its own annotations, and must pass the strictest check.
        head = "" if path.parent.name == "project" else UNANNOTATED
        name = f"right_{path.parent.name}_{path.name}".replace("-", "_")
        (directory / name).write_text(f"{head}{source}\nimport pathlib, pytest_flux\n", encoding="utf-8")


@pytest.mark.slow
def test_mypy(files: Path) -> None:
    api = pytest.importorskip("mypy.api", reason="mypy is not installed")
    write_examples(files)
    head = "(flux: FluxInstance, factory: FluxInstanceFactory, job: Job) -> None"
    functions = [f"def test_{index}{head}: {line}\n" for index, line in enumerate(MISTAKES)]
    (files / "mistakes.py").write_text("".join(["import pytest_flux; from pytest_flux import *\n", *functions]))
    options = ["--strict", f"--cache-dir={files}/cache", "--no-error-summary", "--config-file="]
    stdout, stderr, _ = api.run([*options, *map(str, files.glob("*.py"))])
    found = {}
    for line in stdout.splitlines():
        place, _, text = line.partition(": error: ")
        if text and "wrong.py" in place:
            found[int(place.rpartition(":")[2])] = text.rpartition("[")[2].rstrip("]")
    assert not re.findall(r".*right\w*\.py.*", stdout), stdout
    accepted = [line for number, line in enumerate(MISTAKES, 2) if f"mistakes.py:{number}: error" not in stdout]
    assert accepted == UNDETECTABLE
    assert found == dict(enumerate(WRONG.values(), len(LINES) + 1)), stdout + stderr


@pytest.mark.slow
def test_pyright(files: Path) -> None:
    if importlib.util.find_spec("pyright") is None:
        pytest.skip("pyright is not installed")
    command = [
        sys.executable,
        "-m",
        "pyright",
        "--outputjson",
        "--pythonpath",
        sys.executable,
        "wrong.py",
        "right.py",
    ]
    done = subprocess.run(command, cwd=files, capture_output=True, text=True)
    try:
        diagnostics = json.loads(done.stdout)["generalDiagnostics"]
    except ValueError:
        pytest.skip(f"pyright does not run: {done.stderr}")
    assert not [each for each in diagnostics if "/right" in each["file"]], done.stdout
    found = {each["range"]["start"]["line"] + 1: each["rule"] for each in diagnostics}
    assert found == dict(enumerate((PYRIGHT[kind] for kind in WRONG.values()), len(LINES) + 1)), done.stdout


CHOICES = {"JobState": job_state.STATES, "ResultName": job_state.RESULTS}


def test_literals_have_the_values_that_are_valid_at_run_time() -> None:
    for name, choices in CHOICES.items():
        assert set(get_args(getattr(literals, name))) == set(choices), name
    assert all(callable(reaching(state)) for state in get_args(literals.AwaitedState))


def test_run_has_the_keywords_of_subprocess() -> None:
    missing = inspect.signature(subprocess.Popen).parameters.keys() - RunKeywords.__annotations__.keys()
    # The last two are for Windows.
    assert missing == {"args", "text", "creationflags", "startupinfo"}


def test_public_exceptions_have_one_base_class() -> None:
    public = [getattr(pytest_flux, name) for name in pytest_flux.__all__]
    errors = [each for each in public if isinstance(each, type) and issubclass(each, Exception)]
    assert pytest_flux.JobFailed in errors
    assert [each for each in errors if not issubclass(each, pytest_flux.PytestFluxError)] == []
