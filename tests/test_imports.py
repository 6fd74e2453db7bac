"""Each entry point imports only what it uses. ``lint-imports`` checks the layers (see pyproject.toml)."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

import pytest_flux
from benchmarks.commands import COMMANDS
from pytest_flux.system.process_table import has_proc

ROOT = Path(__file__).parent.parent

UNUSED_ANYWHERE = {"argparse", "asyncio", "dataclasses", "logging", "pathlib", "subprocess"}
"""They cost time at the start and memory in each broker, so supervisor and brokers never import them."""

UNUSED_BY_THE_FRONT = {
    *UNUSED_ANYWHERE,
    *("pytest", "_pytest", "pluggy", "psutil", "filelock", "cramjam"),
    *("inspect", "pty", "shutil", "tempfile", "threading"),
}

UNUSED_BY_BROKERS = {
    *UNUSED_ANYWHERE,
    *("datetime", "difflib", "inspect", "platform", "random"),
    *("shutil", "tempfile", "threading", "traceback", "uuid", "cramjam"),
}
"""They make an instance larger: brokers write to some pages of memory of each module. Services may import them."""

SLOW_FOR_COMMANDS = {
    *UNUSED_BY_THE_FRONT,
    *("typing", "annotationlib", "ast", "datetime"),
    *("pytest_flux.plugin", "pytest_flux.embedded.broker", "pytest_flux.launcher"),
}
"""Tools run `flux` commands hundreds of times. typing alone would add a quarter to the time of each."""

UNUSED_WITHOUT_JOBS = {
    *("base64", "fnmatch", "hashlib", "sqlite3"),
    *("pytest_flux.environment.stand_ins", "pytest_flux.embedded.broker.exec", "pytest_flux.embedded.broker.kvs"),
    "pytest_flux.embedded.broker.jobs.manager",
}
"""The launcher and the broker load these on their first use."""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "unused"),
    [
        ("import pytest_flux", UNUSED_BY_THE_FRONT),
        ("import pytest_flux.launcher.flux_start", UNUSED_BY_THE_FRONT),
        ("import pytest_flux.launcher.supervisor, pytest_flux.embedded.broker.main", UNUSED_BY_BROKERS),
        ("import pytest_flux.launcher.supervisor, pytest_flux.embedded.broker.main", UNUSED_WITHOUT_JOBS),
        # Whatever a session may need, services of jobs included.
        ("from pytest_flux.launcher import forkserver; forkserver.warm_python.preload()", UNUSED_ANYWHERE),
        ("from pytest_flux.instance import attached, flux_instance", {"pytest", "_pytest", "pluggy"}),
        # Job scripts may run the virtual `sleep` thousands of times.
        ("import pytest_flux.clock.commands.common", {"collections", "json", "re", "typing"}),
        ("import pytest_flux.storage.content_sqlite, pytest_flux.storage.dump_archive", {"cramjam"}),
        ("import pytest_flux.plugin", {"pytest_flux.instance.settings", "pytest_flux.plugin.instances.sharing.pool"}),
        ("import pytest_flux.plugin.features.stuck.hooks", {"pytest_flux.instance.history.shell_errors"}),
    ],
)
def test_entry_points_import_nothing_unused(statement: str, unused: set[str]) -> None:
    loaded = modules_after(statement) - modules_after("pass")
    assert any(module.startswith("pytest_flux") for module in loaded)
    assert sorted(loaded & unused) == []


def test_a_session_imports_nothing_unused(tmp_path: Path) -> None:
    """Neither the launcher nor the brokers import modules that they do not need, even lazily.

    An audit hook, which forked processes inherit, records every import.
    """
    log = tmp_path / "imports"
    program = """\
import os, sys
def note(event, arguments, log=sys.argv.pop(1)):
    if event == "import":
        with open(log, "a") as file:
            file.write(f"{os.getpid()} {arguments[0]}\\n")
sys.path.insert(0, sys.argv.pop(1))
sys.addaudithook(note)
from pytest_flux.launcher.flux_start import main
sys.exit(main())
"""
    command = [sys.executable, "-c", program, str(log), str(ROOT), "--broker=embedded", "-s2", "true"]
    subprocess.run(command, env=_environment(), check=True)
    pairs = [line.split() for line in log.read_text().splitlines()]
    front = pairs[0][0]
    assert len({pid for pid, _ in pairs}) > 1
    assert {"pytest_flux.embedded.broker.main", "pytest_flux.launcher.supervisor"} <= {name for _, name in pairs}
    assert sorted({name for pid, name in pairs if pid == front} & UNUSED_BY_THE_FRONT) == []
    # Without /proc, psutil lists the processes, and imports some of these.
    if has_proc():
        assert sorted({name for _, name in pairs} & UNUSED_BY_BROKERS) == []


@pytest.mark.slow
def test_the_commands_that_tools_poll_with_import_nothing_slow():
    slow = SLOW_FOR_COMMANDS - modules_after("pass")
    with pytest_flux.start(broker="embedded") as flux:
        job = flux.submit(["true"])
        job.wait()
        flux.kvs.put("key", "value")
        for command in [*COMMANDS, "kvs get key", "jobs -a --json", "cancel --all", "queue idle", "queue list"]:
            assert sorted(modules_of_command(flux, command.format(job=job.id).split()) & slow) == [], command


@pytest.mark.slow
def test_run_and_batch_import_nothing_slow(tmp_path: Path) -> None:
    slow = SLOW_FOR_COMMANDS - modules_after("pass")
    (tmp_path / "job.sh").write_text("#!/bin/sh\n# flux: -n1 --job-name=a\n# A comment.\n  flux run true\n")
    with pytest_flux.start(broker="embedded") as flux:
        for words in (["run", "true"], ["batch", "--urgency=0", str(tmp_path / "job.sh")]):
            assert sorted(modules_of_command(flux, words) & slow) == [], words


@pytest.mark.slow
def test_no_standard_module_is_imported_from_the_users_path(tmp_path: Path) -> None:
    """The modules that our programs import before ``prefer_installed()`` must avoid even ``typing``."""
    for name in sys.stdlib_module_names - modules_after("import __future__"):
        (tmp_path / f"{name}.py").write_text(f"raise SystemExit('imported the {name}.py of the user')")
    program = "import sys; sys.argv[0] = 'flux-start'; from pytest_flux.launcher.flux_start import main; main()"
    script = "flux run true && flux jobs -ano {status}"
    command = [sys.executable, "-c", program, "--broker=embedded", "sh", "-c", script]
    # With a variable of an MPI launcher, the package's __init__.py imports further modules.
    environ = {**_environment(), "PYTHONPATH": f"{tmp_path}:{ROOT}", "I_MPI_PMI_LIBRARY": "/lib/libpmi.so"}
    done = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=60)
    assert (done.stdout, done.stderr) == ("COMPLETED\n", "")


def modules_of_command(flux: pytest_flux.FluxInstance, words: list[str]) -> set[str]:
    """The modules that a `flux` command imports."""
    environ = {name: value for name, value in flux.env.items() if not name.startswith("COVERAGE_")}
    trace = flux.run(["flux", *words], env={**environ, "PYTHONPROFILEIMPORTTIME": "1"}, check=True).stderr
    loaded = {line.rpartition("|")[2].strip() for line in trace.splitlines()}
    assert "pytest_flux.client.connection" in loaded
    return loaded


def modules_after(statement: str) -> set[str]:
    """The modules that a new interpreter has loaded after ``statement``."""
    program = f"import sys; sys.path.insert(0, sys.argv[1]); {statement}; print(*sys.modules)"
    command = [sys.executable, "-c", program, str(ROOT)]
    result = subprocess.run(command, env=_environment(), check=True, capture_output=True, text=True)
    return set(result.stdout.split())


def _environment() -> dict[str, str]:
    # Without what would measure coverage in it: that imports nearly everything.
    return {name: value for name, value in os.environ.items() if not name.startswith("COVERAGE_")}
