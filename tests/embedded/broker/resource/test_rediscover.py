"""A nested instance that examines its hardware finds the fake nodes, and not this machine."""

import pytest

import pytest_flux

_REDISCOVER = "--conf=resource.rediscover=true"


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (f"-N2 {_REDISCOVER}", "node[1-2] 186 8"),
        (f"-n1 -c7 -g2 {_REDISCOVER}", "node1 7 2"),
        (f"-N200 {_REDISCOVER}", "node[1-200] 18600 800"),
        ("-N2 --add-brokers=1", "node[1-2] 186 8"),
        ("-N1 --conf=resource.verify=true", "node1 93 4"),
    ],
)
def test_modelled_nodes_are_found(tmp_path, options, expected):
    site = tmp_path / "site.toml"
    site.write_text('resource.config = [{hosts = "node[1-200]", cores = "0-92", gpus = "0-3"}]')
    script = 'flux run -g1 true && flux resource list -s up -no "{nodelist} {ncores} {ngpus}"'
    with pytest_flux.start(broker="embedded", cluster=site) as flux:
        assert flux.run(f"flux alloc {options} sh -c '{script}'", check=True).stdout.strip() == expected
        assert "not portable" not in flux.log
