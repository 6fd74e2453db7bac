"""Start instances with fake nodes."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest_flux
from pytest_flux import FluxInstance
from tests.launcher.sites import SITE

WHERE = "echo $FLUX_TASK_RANK $(hostname) $(flux getattr rank) $CUDA_VISIBLE_DEVICES"


def start(tmp_path: Path, **settings: Any) -> FluxInstance:
    (tmp_path / "site.toml").write_text(SITE)
    return pytest_flux.start(broker="embedded", cluster=tmp_path / "site.toml", **settings)


def start_plain(tmp_path, nodes, **settings):
    (tmp_path / "site.toml").write_text(f'[[resource.config]]\nhosts = "n[0-{nodes - 1}]"\ncores = "0"\n')
    return pytest_flux.start(broker="embedded", cluster=tmp_path / "site.toml", clock="manual", **settings)
