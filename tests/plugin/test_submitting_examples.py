"""The examples of testing code that submits jobs, run as users run them."""

from __future__ import annotations

import importlib.util
import os
import shutil
import sysconfig

import pytest

from tests.plugin.examples import ROOT


def skip_without(module):
    # Maestro needs an older Python, so it has its own environment.
    if not (shutil.which("maestro") if module == "maestrowf" else importlib.util.find_spec(module)):
        pytest.skip(f"{module} is not installed")


@pytest.mark.slow
def test_workflow(pytester, run_pytest):
    shutil.copytree(ROOT / "examples" / "workflow", pytester.path, dirs_exist_ok=True)
    run_pytest().assert_outcomes(passed=12)


@pytest.mark.slow
@pytest.mark.tools
@pytest.mark.parametrize(
    ("tool", "module"),
    [
        ("executorlib", "executorlib"),
        ("maestro", "maestrowf"),
        ("pysqa", "pysqa"),
        ("reframe", "reframe"),
        ("snakemake", "snakemake_executor_plugin_flux"),
    ],
)
def test_public_tools(pytester, tool, module):
    skip_without(module)
    shutil.copytree(ROOT / "examples" / "tools", pytester.path, dirs_exist_ok=True)
    pytester.runpytest_subprocess(f"test_{tool}.py").assert_outcomes(passed=1)


@pytest.mark.slow
@pytest.mark.tools
@pytest.mark.parametrize(
    ("tool", "module", "count"), [("maestro_guest", "maestrowf", 3), ("hpc_launcher", "hpc_launcher", 2)]
)
def test_public_tools_as_a_guest(pytester, monkeypatch, tool, module, count):
    skip_without(module)
    monkeypatch.setenv("PATH", sysconfig.get_path("scripts"), prepend=os.pathsep)
    shutil.copytree(ROOT / "examples" / "tools", pytester.path, dirs_exist_ok=True)
    pytester.runpytest_subprocess(f"test_{tool}.py").assert_outcomes(passed=count)
