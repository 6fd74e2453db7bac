"""The manual's recipe for checkpoints. ``tests/plugin/test_examples.py`` runs its snippets."""

from __future__ import annotations

import shutil

import pytest

from tests.plugin.examples import ROOT, write_snippets


def test_the_manual_shows_the_files_of_the_example(tmp_path):
    def code(path):
        return [line for line in path.read_text().splitlines() if line not in ("", f"# {path.name}")]

    write_snippets(ROOT / "docs" / "checkpoints.rst", tmp_path)
    for name in ("chain.sh", "test_checkpoint.py"):
        assert code(tmp_path / name) == code(ROOT / "examples" / "checkpoint" / name)


@pytest.mark.slow
def test_the_recipe_fails_if_the_script_does_not_resubmit_itself(pytester):
    shutil.copytree(ROOT / "examples" / "checkpoint", pytester.path, dirs_exist_ok=True)
    script = pytester.path / "chain.sh"
    script.write_text(script.read_text().replace("flux --parent batch chain.sh", "true"))
    result = pytester.runpytest_subprocess()
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["*state.8*"])
