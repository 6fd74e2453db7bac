"""The submission plugins of an installed Flux."""

from pytest_flux.plugin.features.verify.plugins import find_submission_plugins


def test_the_submission_plugins_of_an_installation_are_found(tmp_path, flux_python):
    scripts = {"bin/flux": f"echo {tmp_path}/$3", "libexec/flux/cmd/flux-broker": ""}
    for name in (*scripts, "confdir/cli/plugins/a.py", "libexecdir/cli/plugins/b.py", "mine/c.py"):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(f"#!/bin/sh\n{scripts.get(name)}")
        (tmp_path / name).chmod(0o755)
    broker = f"{tmp_path}/libexec/flux/cmd/flux-broker"
    assert find_submission_plugins(broker, {"FLUX_CLI_PLUGINPATH": f"{tmp_path}/mine"}).missing == ["a.py", "b.py"]
    assert find_submission_plugins(broker, {"FLUX_CLI_PLUGINPATH_OVERRIDE": ""}).missing == []
