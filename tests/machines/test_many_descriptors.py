"""select() rejects descriptors from 1,024 on. A test's process may have that many, and its programs inherit them."""

import ast
import os
import resource
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

import pytest_flux

ON_STANDARD_STREAMS = [
    ("embedded/commands/jobs/piped_input.py", "select.select([_STDIN], [], [], 0)"),
    ("embedded/commands/jobs/top.py", "select.select([0], [], [], _INTERVAL)"),
    ("embedded/commands/resource/hostlist.py", "select.select([descriptor], [], [], timeout)"),
    ("embedded/commands/stdio.py", "select.select((), (self,), ())"),
]
"""These descriptors are low, and may be terminals, for which the poll() of macOS does not work."""


def uses_select(node):
    if isinstance(node, ast.ImportFrom):
        return node.module == "select" and any(each.name == "select" for each in node.names)
    return isinstance(node, ast.Call) and ast.unparse(node.func).endswith(("select.select", "SelectSelector"))


def test_select_is_used_only_for_standard_streams():
    """``select()`` fails for descriptors above 1023. Use ``select.poll`` or ``current_process.is_readable``."""
    package, found = Path(pytest_flux.__file__).parent, []
    for path in package.rglob("*.py"):
        source = path.read_text(encoding="utf-8")
        if any(text in source for text in ("select.select", "from select ", "SelectSelector")):
            uses = filter(uses_select, ast.walk(ast.parse(source)))
            found += [(path.relative_to(package).as_posix(), ast.unparse(use)) for use in uses]
    assert [use for use in found if use not in ON_STANDARD_STREAMS] == []


WITH_MANY_DESCRIPTORS = [
    sys.executable,
    "-c",
    """if True:
        import os, sys
        for _ in range(1024):
            os.set_inheritable(os.open(os.devnull, os.O_RDONLY), True)
        os.execvp(sys.argv[1], sys.argv[1:])
    """,
]


@pytest.fixture
def high_limit():
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2048), hard))
    except ValueError:
        pytest.skip(f"the hard limit for open files is {hard}")
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.mark.slow
def test_a_system_instance_starts(high_limit):
    with ExitStack() as stack:
        for _ in range(1024):
            stack.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        with pytest_flux.start(broker="embedded", personality="system") as flux:
            assert flux.getattr("size") == "1"


@pytest.mark.slow
def test_a_command_waits_on_the_clock(high_limit):
    with pytest_flux.start(broker="embedded", clock="manual") as flux:
        job = flux.submit(["true"])
        job.wait()
        flux.run([*WITH_MANY_DESCRIPTORS, "flux", "job", "wait-event", "-t", "60", str(job.id), "clean"], check=True)


@pytest.mark.slow
def test_a_stand_in_waits_on_the_clock(high_limit):
    with pytest_flux.start(broker="embedded", clock="manual") as flux:

        def solver(call):
            flux.submit(["true"]).wait()

        flux.program("solver", solver)
        flux.run([*WITH_MANY_DESCRIPTORS, "solver"], check=True)
