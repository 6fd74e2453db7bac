"""A test that fails: `pytest failing.py` shows the report. `pytest` alone does not collect this file."""

import pytest_flux


def test_fails(flux_instance: pytest_flux.FluxInstance) -> None:
    job = flux_instance.submit(["sh", "-c", "echo something is wrong >&2; exit 3"])
    job.check()
