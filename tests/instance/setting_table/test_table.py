"""The table of settings agrees with the file that is generated from it, and with ``flux-start``."""

import dataclasses
import runpy
from pathlib import Path

import pytest

from pytest_flux.instance.setting_table import generated, table
from pytest_flux.instance.settings import NAMES, Settings
from pytest_flux.launcher import flux_start
from pytest_flux.launcher.spec import LaunchSpec
from pytest_flux.protocol.options import OptionParser

DOCS = Path(__file__).parents[3] / "docs"
FOR_THE_LAUNCHER = [name for name in NAMES if name in LaunchSpec._fields and name != "sandbox"]
OPTIONS = {option.name.removeprefix("test-").replace("-", "_"): option for option in flux_start.OPTIONS}


def test_the_generated_file_is_current() -> None:
    expected = runpy.run_path(str(DOCS / "typed_settings.py"))["render"]()
    assert Path(generated.__file__).read_text(encoding="utf-8") == expected, "run: python docs/reference.py"
    assert dataclasses.asdict(Settings()) == {each.name: each.default for each in table.OF_INSTANCE}


def test_no_row_hides_another() -> None:
    assert len(table.KEYWORDS) == len(table.OF_INSTANCE) + len(table.OF_TEST)
    rows = (*table.OF_INSTANCE, *table.OF_TEST, *table.OF_RUN)
    assert len({each.key for each in table.OPTIONS.values()}) == sum(bool(each.group) for each in rows)


NO_SETTING = {
    "setattr": "the setting is called attrs",
    "killer_timeout": "the old name of exit_timeout",
    "rundir_cleanup": "a fixture removes the rundir if it has created it, and never another",
    "config_path": "cluster= reads a site's files, and broker_opts= can pass the option",
    "sysconfig": "the system's configuration would make a test contact the real cluster's hosts",
    "recovery_in_place": "statedir= restarts an instance in place",
    "recovery_rollback": "a repair for administrators, which loses jobs",
    "caliper_profile": "it profiles the brokers, not the tested code",
    "tmpdir": "tmp_path is the place for a test's files",
    "instance_name": "it only changes the start of jobid-path",
    "verbose": "--flux-pmi-trace",
    "report": "--flux-report",
    **dict.fromkeys(("noexec", "attach", "link", "install_bindings", "version"), "starts no instance"),
}


def test_every_option_of_flux_start_is_a_setting_or_exempt() -> None:
    assert {name for name in OPTIONS if name and name not in NAMES} == set(NO_SETTING)


@pytest.mark.parametrize("name", FOR_THE_LAUNCHER)
def test_flux_start_passes_its_option_on(name: str) -> None:
    assert name in OPTIONS, f"add --{name.replace('_', '-')} to launcher/flux_start.py:OPTIONS"
    option = OPTIONS[name]
    word = f"--{option.name}=7919" if option.argument else f"--{option.name}"
    spec = flux_start._make_spec(OptionParser("flux-start", flux_start.OPTIONS).parse([word]))
    assert getattr(spec, name) != getattr(LaunchSpec(), name), f"set {name} in launcher/flux_start.py:_make_spec"
