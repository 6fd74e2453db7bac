"""The size limit of configuration files also holds when a broker starts."""

import pytest

from pytest_flux.embedded.broker.core import config


@pytest.mark.parametrize(
    "read",
    [
        pytest.param(lambda path: config.load_config(str(path), waits=True), id="file"),
        pytest.param(lambda path: config.load_config(str(path.parent), waits=True), id="directory"),
        pytest.param(lambda path: config.update_config({}, path.name), id="conf"),
    ],
)
def test_limit_at_start(tmp_path, monkeypatch, read):
    monkeypatch.setattr(config, "MAX_CONFIG_FILE", 100)
    monkeypatch.chdir(tmp_path)
    path = tmp_path / "site.toml"
    path.write_text("#" * 100)
    read(path)
    path.write_text("#" * 101)
    with pytest.raises(config.ConfigError, match=r"site\.toml: longer than the limit of 100 bytes"):
        read(path)
