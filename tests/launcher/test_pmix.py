"""flux-start warns under a launcher that offers only PMIx."""

from __future__ import annotations

import pytest

from tests.integration import FLUX_START, run


@pytest.mark.parametrize(
    ("environ", "warns"),
    [
        ({"PMIX_RANK": "0", "OMPI_COMM_WORLD_SIZE": "3"}, True),
        ({"PMIX_RANK": "0", "SLURM_STEP_NUM_TASKS": "2"}, True),
        ({"PMIX_RANK": "1"}, True),
        ({"PMIX_RANK": "0", "OMPI_COMM_WORLD_SIZE": "1"}, False),
        ({"PMIX_RANK": "1", "PMI_FD": "5"}, False),
        ({"PMIX_RANK": "1", "FLUX_PMI_CLIENT_METHODS": "single"}, False),
    ],
)
def test_warning(environ, warns):
    result = run([*FLUX_START, "--broker=embedded", "--noexec", "true"], environ)
    assert result.returncode == 0
    assert ("offers only PMIx" in result.stderr) == warns
