"""Modules of users, in Python, which run in processes beside an embedded broker."""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest

import pytest_flux
from pytest_flux import FluxInstance
from pytest_flux.client import Flux
from pytest_flux.embedded.broker.modules.process import find_module
from pytest_flux.environment.bindings_remedy import install_command
from pytest_flux.protocol.errors import FluxError

DEADLINE = 60.0

MODULE = """
import os, signal
from flux.brokermod import BrokerModule, event_handler, request_handler

class Example(BrokerModule):
    @request_handler("tell")
    def tell(self, msg):
        self.handle.respond(msg, {"name": self.name, "args": self.args, "pid": os.getpid(), "more": msg.payload})

    @request_handler("ignore")
    def ignore(self, msg):
        pass

    @request_handler("crash")
    def crash(self, msg):
        os.kill(os.getpid(), signal.SIGKILL)

    @request_handler("hang")
    def hang(self, msg):
        signal.pause()

    @request_handler("config-reload")
    def configure(self, msg):
        if "example" in msg.payload:
            self.handle.respond_error(msg, 22, "[example] makes no sense")
        else:
            self.handle.respond(msg)

    @event_handler("heard", prefix=False)
    def heard(self, msg):
        self.log.info(f"heard {msg.payload}")

def mod_main(h, *args):
    if "occupied" in args:
        raise FileExistsError(17, "occupied")
    Example(h, *args).run()
"""


@pytest.fixture(scope="module")
def instance() -> Iterator[FluxInstance]:
    with pytest_flux.start(size=1, broker="embedded", attrs={"broker.module-nopanic": "1"}) as instance:
        yield instance


@pytest.fixture(scope="module")
def path(tmp_path_factory: pytest.TempPathFactory) -> str:
    file = tmp_path_factory.mktemp("modules") / "example.py"
    file.write_text(MODULE)
    return str(file)


@pytest.fixture
def example(instance: FluxInstance, path: str, flux_python: str) -> Iterator[str]:
    """The name of a module that is loaded, and removed if the test has left it."""
    instance.rpc("module.load", {"path": path, "args": ["a", "b"]}, timeout=DEADLINE)
    yield "example"
    if "example" in _modules(instance):
        instance.rpc("module.remove", {"name": "example"}, timeout=DEADLINE)


def _modules(instance: FluxInstance) -> dict[str, str]:
    return {module["name"]: module["path"] for module in instance.rpc("module.list")["mods"]}


def _refusal(call: Callable[[], object]) -> tuple[int, str]:
    with pytest.raises(FluxError) as caught:
        call()
    return caught.value.errnum, caught.value.text or ""


def test_module_answers_and_ends(instance: FluxInstance, example: str, path: str) -> None:
    assert _modules(instance)[example] == path
    answer = instance.rpc("example.tell", {"x": 1})
    assert (answer["name"], answer["args"], answer["more"]) == ("example", ["a", "b"], {"x": 1})
    assert instance.rpc("example.ping", {"seq": 3})["seq"] == 3
    assert instance.rpc("example.debug", {"op": "setbit", "flags": 4}) == {"flags": 4}
    assert _refusal(lambda: instance.rpc("example.nothing"))[0] == errno.ENOSYS
    process = psutil.Process(answer["pid"])
    instance.rpc("module.remove", {"name": path}, timeout=DEADLINE)
    assert _refusal(lambda: instance.rpc("example.tell"))[0] == errno.ENOSYS
    process.wait(DEADLINE)


@pytest.mark.slow
def test_module_may_refuse_a_configuration(instance: FluxInstance, example: str) -> None:
    instance.rpc("config.load", {"other": {"a": 1}})
    errnum, text = _refusal(lambda: instance.rpc("config.load", {"example": {}}))
    assert (errnum, text) == (errno.EINVAL, f"error updating {example}: [example] makes no sense")
    assert instance.rpc("config.get") == {"other": {"a": 1}}
    instance.rpc("config.load", {})


@pytest.mark.slow
def test_same_file_under_two_names(instance: FluxInstance, example: str, path: str) -> None:
    assert _refusal(lambda: instance.rpc("module.load", {"path": path, "args": []}))[0] == errno.EEXIST
    instance.rpc("module.load", {"path": path, "args": [], "name": "second"}, timeout=DEADLINE)
    assert instance.rpc("second.tell", {})["name"] == "second"
    instance.rpc("module.remove", {"name": "second"}, timeout=DEADLINE)
    assert example in _modules(instance)


@pytest.mark.slow
@pytest.mark.usefixtures("flux_python")
def test_module_that_cannot_begin_says_why(instance: FluxInstance, path: str) -> None:
    errnum, _ = _refusal(lambda: instance.rpc("module.load", {"path": path, "args": ["occupied"]}, timeout=DEADLINE))
    assert errnum == errno.EEXIST
    assert "example" not in _modules(instance)
    errnum, text = _refusal(lambda: instance.rpc("module.load", {"path": "/x/y.txt", "args": []}))
    assert (errnum, text) == (errno.EINVAL, "could not determine loader from path suffix")


@pytest.mark.slow
@pytest.mark.usefixtures("no_flux_on_path")
def test_bindings_that_are_missing(path: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "sitecustomize.py").write_text("import sys; sys.modules['flux'] = None")
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    with pytest_flux.start(size=1, broker="embedded") as instance:
        request = {"path": path, "args": []}
        errnum, text = _refusal(lambda: instance.rpc("module.load", request, timeout=DEADLINE))
    assert (errnum, text) == (errno.EINVAL, f"`import flux` fails: {install_command()}")


@pytest.mark.slow
def test_whoever_waits_for_a_module_that_crashes_learns_it(instance: FluxInstance, example: str) -> None:
    with Flux(instance.uri) as client:
        waiting = client.rpc(f"{example}.ignore", {})
        client.rpc(f"{example}.tell", {}).get(DEADLINE)
        errnum, text = _refusal(lambda: instance.rpc("example.crash", {}, timeout=DEADLINE))
        assert (errnum, text) == (errno.EHOSTUNREACH, "module disconnect")
        assert _refusal(lambda: waiting.get(DEADLINE))[0] == errno.EHOSTUNREACH
    assert example not in _modules(instance)
    assert "killed by Killed" in instance.run(["flux", "dmesg"]).stdout


@pytest.mark.slow
def test_module_that_hangs_can_be_cancelled(instance: FluxInstance, example: str) -> None:
    instance.client.rpc("example.hang", {})
    instance.rpc("module.remove", {"name": example, "cancel": True}, timeout=DEADLINE)
    assert example not in _modules(instance)


@pytest.mark.slow
def test_requests_wait_while_they_are_deferred(instance: FluxInstance, example: str) -> None:
    instance.rpc("module.debug", {"name": example, "defer": True})
    with Flux(instance.uri) as client:
        waiting = client.rpc("example.tell", {})
        client.rpc("broker.ping", {}).get(DEADLINE)
        instance.rpc("module.debug", {"name": example, "defer": False})
        assert waiting.get(DEADLINE)["name"] == example


@pytest.mark.slow
@pytest.mark.usefixtures("flux_python")
def test_instance_ends_with_a_module_that_fails_and_takes_its_modules_along(path: str, tmp_path: Path) -> None:
    instance = pytest_flux.start(size=1, broker="embedded")
    instance.rpc("module.load", {"path": path, "args": []}, timeout=DEADLINE)
    process = psutil.Process(instance.rpc("example.tell", {})["pid"])
    with pytest.raises(pytest_flux.InstanceError, match="'example' was not properly shut down"):
        instance.stop()
    process.wait(DEADLINE)
    script = f"flux module load {path}; flux python -c 'import flux; flux.Flux().rpc(\"example.crash\", {{}}).get()'"
    with pytest_flux.start(size=1, broker="embedded") as outer:
        done = outer.run(["flux", "start", "sh", "-c", f"{script}; sleep 1000"], timeout=DEADLINE)
    assert done.returncode != 0
    assert "example module runtime failure" in done.stderr


@pytest.mark.usefixtures("flux_python")
def test_module_loads_beside_a_flux_that_has_no_loader(path, tmp_path, monkeypatch):
    (tmp_path / "flux").write_text('#!/bin/sh\n[ "$1" = version ] && echo "commands: 0.63.0"\n')
    (tmp_path / "flux").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    with pytest_flux.start(broker="embedded") as flux:
        flux.rpc("module.load", {"path": path, "args": ["a"]}, timeout=DEADLINE)
        assert flux.rpc("example.tell", {})["args"] == ["a"]
        flux.rpc("module.remove", {"name": "example"}, timeout=DEADLINE)


def test_the_search_for_a_module(tmp_path: Path) -> None:
    for name in ("first/site.py", "second/site.py", "second/other.py"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    environ = {"FLUX_MODULE_PATH_PREPEND": f"{tmp_path}/first", "FLUX_MODULE_PATH": f"{tmp_path}/second"}
    assert find_module("site", environ) == str((tmp_path / "first/site.py").resolve())
    assert find_module("other", environ) == str((tmp_path / "second/other.py").resolve())
