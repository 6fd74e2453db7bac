"""Flag the requests that features send from these hooks as ours, as ``guarded_calls.py`` does for the verdict."""

from __future__ import annotations

from collections.abc import Generator

import pytest

from pytest_flux.client.own_requests import own_requests


@pytest.hookimpl(wrapper=True)
def _mark() -> Generator[None, object, object]:
    with own_requests():
        return (yield)


pytest_flux_before_orderly_stop = pytest_flux_before_release = _mark
pytest_flux_before_restore = pytest_flux_before_stop = _mark
pytest_flux_no_jobs_listed = _mark
