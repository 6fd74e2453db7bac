"""What programs written for an earlier release import, and what earlier releases have written, still works."""

from __future__ import annotations

import importlib
import inspect
import os
import pkgutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import pytest_flux
from tests.shell import PYTHON_SHEBANG
from tests.surface import classes, of_help, released_names, surface

PACKAGE = os.path.dirname(pytest_flux.__file__)

# What `flux-start --link` of 0.1.0 wrote, without its comments.
LINKED = """\
{shebang}
import sys
sys.path.insert(0, {parent!r})
import pytest_flux
import os
if sys.argv[1:2] == ["start"]:
    os.environ.setdefault("FLUX_EXEC_PATH", {package!r} + "/libexec")
from pytest_flux.cli.flux import main
sys.exit(main())
"""


def test_a_linked_flux_starts_an_instance(tmp_path: Path) -> None:
    script = tmp_path / "flux"
    script.write_text(LINKED.format(shebang=PYTHON_SHEBANG, parent=os.path.dirname(PACKAGE), package=PACKAGE))
    script.chmod(0o755)
    environ = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    command = [str(script), "start", "-s1", "flux", "getattr", "size"]
    done = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=60)
    assert (done.stdout, done.stderr) == ("1\n", "")


def test_the_module_of_hooks_has_its_earlier_name() -> None:
    from pytest_flux import hooks
    from pytest_flux.plugin.hooks import pytest_flux_settings

    assert hooks.pytest_flux_settings is pytest_flux_settings


@pytest.mark.slow
@pytest.mark.parametrize(
    "path",
    [
        *("bindings.check", "bindings.directory", "client.connection.Connection", "client.connection.Rpc"),
        *("client.jobs.Jobs", "client.replay.Replay", "faults.BadDay", "faults.Broken", "faults.NothingDue"),
        *("instance.brokers.BrokerHandle", "instance.clock.InstanceClock", "instance.faults.Faults"),
        *(
            f"instance.fault.{kind}"
            for kind in "drain hold kill lose preempt refuse slow stop_queue time_out".split()
        ),
        *("postmortem.dump.Dump", "protocol.errors.ProtocolError", "protocol.trace.parse_sacct"),
        *("instance.history.details.Dependency", "instance.history.summary.Summary", "postmortem.dump.DumpJob"),
        *("instance.submission.SubmitKeywords", "postmortem.dump.DumpKvs", "simtime.clock.InstanceClock"),
        *("simtime.clock.ClockError", "traces.job.TraceJob", "traces.result.Replay", "traces.result.ReplayedJob"),
    ],
)
def test_documented_import_paths_still_work(path):
    module, _, name = f"pytest_flux.{path}".rpartition(".")
    found = getattr(importlib.import_module(module), name)
    assert found.__name__ == name
    # The same object as in its new home, not one from a second copy of the module.
    assert getattr(sys.modules[found.__module__], name) is found


@pytest.mark.parametrize(
    ("earlier", "now", "names"),
    [
        ("system.own_modules", "system.safeguards", "OwnModules"),
        ("system.safeguards", "_safeguards", "OwnModules"),
        ("plugin.fixtures", "plugin", "flux_instance"),
        ("plugin.options", "plugin.interface", "RUN SHAPE add_options"),
        ("plugin.options", "plugin.essentials", "MARKER FAULTS_MARKER"),
        ("plugin.interface", "plugin.essentials", "MARKER state_of pytest_flux_settings"),
        ("plugin.fixtures", "plugin.declarations", "define mark"),
        ("plugin.options", "plugin.earlier_names", "conf_of pairs shape_of show"),
    ],
)
def test_names_that_have_moved_inside_the_plugin(earlier, now, names):
    old, new = (pkgutil.resolve_name(f"pytest_flux.{module}") for module in (earlier, now))
    assert [getattr(old, name) for name in names.split()] == [getattr(new, name) for name in names.split()]
    assert not hasattr(old, "unknown")


@pytest.mark.slow
def test_no_attribute_of_a_package_hides_a_moved_module():
    """``from package import old_name`` finds the moved module, not a package attribute of the same name.

    The test runs in a subprocess because importing an alias sets that attribute.
    """
    program = """
from importlib import import_module
from pytest_flux._moved import MOVED
for earlier, now in MOVED.items():
    package, _, name = earlier.rpartition(".")
    found = vars(import_module(package)).get(name)
    assert found is None or found.__name__ == now, earlier
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def _parameters(text: str) -> Iterator[inspect.Parameter]:
    """The parameters in a line, such as ``Job.kill(signum=...)``."""
    _, _, inside = text.partition("(")
    yield from inspect.signature(eval(f"lambda {inside.removesuffix(')')}: None")).parameters.values()


def _still_works(then: str, now: str) -> bool:
    """Whether each call that one signature allowed is one that the other allows."""
    new = {each.name: each for each in _parameters(now)}
    positional = [each.name for each in new.values() if each.kind == each.POSITIONAL_OR_KEYWORD]
    takes_any = any(each.kind == each.VAR_KEYWORD for each in new.values())
    before = list(_parameters(then))
    for place, each in enumerate(before):
        found = new.pop(each.name, None)
        if each.kind == each.POSITIONAL_OR_KEYWORD and positional[place : place + 1] != [each.name]:
            return False
        if found is None and not takes_any:
            return False
        if found is not None and found.default is found.empty and each.default is not each.empty:
            return False
    variable = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
    return all(each.default is not each.empty or each.kind in variable for each in new.values())


@pytest.mark.slow
def test_all_released_names_still_work(run_pytest: Callable[..., pytest.RunResult]) -> None:
    lines = {*surface(), *of_help(str(run_pytest("--help").stdout))}
    present = {line.partition("(")[0]: line for line in lines}
    offered = released_names()
    missing = [
        line for line in offered if not _still_works(line, present.get(line.partition("(")[0], "(*, nothing)"))
    ]
    assert len(offered) > 900
    assert missing == []


def test_public_named_tuples_keep_their_fields() -> None:
    """A new field would break the programs that unpack such a tuple."""
    assert {kind.__name__: " ".join(kind._fields) for kind in classes() if issubclass(kind, tuple)} == {
        "Hold": "kind pid thread cpu root in_job owner reason remedy",
        "Rejection": "command reason jobid",
        "ReplayedJob": "name user processors limit submit start end",
        "Root": "ref sequence",
        "StreamData": "stream rank data eof",
        "TraceJob": "name submit runtime processors limit user nodes after think queue",
    }


def test_a_changed_signature_is_noticed() -> None:
    assert _still_works("f(a, b=...)", "f(a, b=..., c=..., *, d=...)")
    assert _still_works("f(*, a)", "f(**how)")
    assert not _still_works("f(a, b=...)", "f(a, b)")
    assert not _still_works("f(a, b=...)", "f(b=..., a=...)")
    assert not _still_works("f(a)", "f(a, b)")
    assert not _still_works("f(a)", "f()")


def test_older_attribute_names_still_work() -> None:
    with pytest_flux.start(broker="embedded") as flux:
        result = flux.submit("exit 3").result()
        assert (result.succeeded, result.return_code, result.name) == (False, 3, "FAILED")
        assert flux.job(result.id).info()["state"] == 64
        assert flux.kept_at is None


def test_the_classes_of_faults_import_from_the_package() -> None:
    from pytest_flux import faults

    for name in faults.__all__:
        assert name.islower() or getattr(pytest_flux, name) is getattr(faults, name)
