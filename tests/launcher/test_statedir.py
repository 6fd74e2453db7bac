"""The statedir of a real rank 0, which is removed even if rank 0 cannot do it."""

from __future__ import annotations

import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from pytest_flux.launcher.directories.statedir import remove_untold_statedir, temporary_statedir
from pytest_flux.protocol import changes
from pytest_flux.reactor.listener import listen
from pytest_flux.system.sockets import accept
from tests.launcher.attribute_broker import Broker
from tests.launcher.sessions import DEADLINE, PROMPT, Session, Start, start

__all__ = ["start"]


@pytest.fixture
def broker(private_tmpdir: str) -> Iterator[Broker]:
    broker = Broker(f"{private_tmpdir}/local-0", {"statedir": "/s", "statedir-cleanup": "1"})
    yield broker
    broker.close()


def test_broker_is_asked(broker: Broker) -> None:
    broker.listen()
    assert broker.ask() == [{"value": "/s"}, {"value": "1"}]


def test_broker_is_asked_once_it_listens(broker: Broker) -> None:
    broker.reactor.call_later(0.05, broker.listen)
    assert broker.ask() == [{"value": "/s"}, {"value": "1"}]


def test_broker_that_hangs_up_is_asked_again(broker: Broker) -> None:
    listener = listen(broker.path)

    def hang_up() -> None:
        accept(listener).close()
        broker.reactor.on_readable(listener.fileno(), None)
        listener.close()
        broker.listen()

    broker.reactor.on_readable(listener.fileno(), hang_up)
    assert broker.ask() == [{"value": "/s"}, {"value": "1"}]


def test_broker_that_does_not_know_says_nothing(broker: Broker) -> None:
    broker.attributes.clear()
    broker.listen()
    assert broker.ask() == []


def test_broker_that_does_not_let_us_in_says_nothing(broker: Broker) -> None:
    broker.refuse = True
    broker.listen()
    assert broker.ask() == []


def test_only_a_temporary_statedir_is_removed(tmp_path: Path) -> None:
    place = {"value": str(tmp_path)}
    assert temporary_statedir([]) is None
    assert temporary_statedir([place, {"value": "0"}]) is None
    assert temporary_statedir([{"value": "/no/such/place"}, {"value": "1"}]) is None
    found = temporary_statedir([place, {"value": "1"}])
    assert found is not None
    assert found.path == str(tmp_path)
    found.remove()
    assert not tmp_path.exists()


# With the usual timeout, a loaded machine could miss the answer.
PATIENT_FLUX_START = f"""
from pytest_flux.launcher import flux_start
from pytest_flux.launcher.directories import statedir
statedir._ANSWER_TIMEOUT = {DEADLINE}
raise SystemExit(flux_start.main())
"""


@pytest.mark.slow
def test_front_asks_for_the_statedir_that_a_dead_supervisor_has_not_learned(start: Start, tmp_path: Path) -> None:
    # The script plays rank 0, which does not clean up after itself. This process answers on its socket.
    script, statedir = tmp_path / "flux-broker", tmp_path / "state"
    script.write_text("#!/bin/sh\necho $FLUX_START_URI; exec tail -f /dev/null\n")
    script.chmod(0o755)
    statedir.mkdir()
    (statedir / "content.sqlite").touch()
    command = [sys.executable, "-c", PATIENT_FLUX_START, "-s1"]
    session = start.command(command, {"FLUX_EXEC_PATH_PREPEND": str(tmp_path)})
    rundir = os.path.dirname(session.stdout.line().removeprefix("local://"))
    attributes = {"statedir": str(statedir), "statedir-cleanup": "1"}
    with closing(Broker(f"{rundir}/local-0", attributes)) as broker:
        # Nobody gets an answer before the reactor runs, and so before the supervisor is dead.
        broker.listen()
        os.kill(session.supervisor, signal.SIGKILL)
        assert session.process.stdout is not None
        broker.reactor.on_readable(session.process.stdout.fileno(), broker.reactor.stop)
        broker.reactor.call_later(DEADLINE, broker.reactor.stop)
        broker.reactor.run()
    assert session.end().code == 137
    assert not statedir.exists()


@pytest.fixture
def place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    return tmp_path


def make(place: Path, name: str, mode: int = 0o700) -> None:
    (place / name).mkdir()
    (place / name).chmod(mode)


def test_an_unreported_statedir_must_match_all_criteria(place: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pytest_flux.launcher.directories.statedir._others", lambda since: [])
    make(place, "flux-tooOld")
    since = before_all = os.stat(place / "flux-tooOld").st_ctime
    while since == before_all:
        # The clock of file systems ticks some hundred times a second.
        (place / "tick").touch()
        since = os.stat(place / "tick").st_ctime
    for name in ("flux-abcDE6", "flux-longer7", "flux-a_b_c_", "xflux-abcDE6", "flux-full77"):
        make(place, name)
    (place / "flux-full77" / "content.sqlite").write_text("")
    make(place, "flux-mode77", 0o755)
    (place / "flux-file77").write_text("")
    (place / "flux-link77").symlink_to(place / "flux-longer7")
    before = set(os.listdir(place))
    remove_untold_statedir(since)
    assert before - set(os.listdir(place)) == {"flux-abcDE6"}


def test_an_unreported_statedir_stays_if_another_instance_may_own_it(place: Path, start: Start) -> None:
    make(place, "flux-abcDE6")
    session = start("-s1", broker="echo ready; exec tail -f /dev/null")
    session.stdout.line()
    # That session descends from this test. To see it as another's, look from a process beside it.
    code = f"from pytest_flux.launcher.directories.statedir import *; remove_untold_statedir({time.time() - 60})"
    looker = start.command([sys.executable, "-c", code], {"TMPDIR": str(place)})
    assert looker.end() == (0, "", "")
    assert (place / "flux-abcDE6").exists()
    session.signal(signal.SIGTERM)
    session.end()


def start_real(start: Start, flux: str, place: Path) -> Session:
    """A session of a real Flux, at the moment when its rank 0 has made a statedir and not told of it."""
    environ = {"PATH": f"{os.path.dirname(flux)}:{os.environ['PATH']}", "TMPDIR": str(place)}
    settings = ["--broker=system", "-s2", "--test-exit-timeout=5s", "-Sbroker.rc1_path=", "-Sbroker.rc3_path="]
    session = start.command(
        [sys.executable, "-m", "pytest_flux.launcher.flux_start", *settings, "tail", "-f", "/dev/null"], environ
    )
    deadline = time.monotonic() + DEADLINE
    while len(list(place.glob("flux-*"))) < 2:
        assert time.monotonic() < deadline
    return session


@pytest.fixture
def short_place(private_tmpdir: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A TMPDIR in which a real broker's sockets fit."""
    place = Path(private_tmpdir, "t")
    place.mkdir()
    yield place
    place.rmdir()


@pytest.mark.system_flux
@pytest.mark.since(changes.TEMPORARY_STATEDIR)
@pytest.mark.parametrize("victim", ["front", "supervisor"])
def test_statedir_goes_when_a_part_is_killed(start: Start, system_flux: str, short_place: Path, victim: str) -> None:
    session = start_real(start, system_flux, short_place)
    os.kill(session.process.pid if victim == "front" else session.supervisor, signal.SIGKILL)
    session.end(PROMPT)
    assert list(short_place.glob("flux-*")) == []


@pytest.mark.system_flux
@pytest.mark.since(changes.TEMPORARY_STATEDIR)
def test_signal_that_a_broker_is_too_young_to_take_is_repeated(
    start: Start, system_flux: str, short_place: Path
) -> None:
    session = start_real(start, system_flux, short_place)
    session.signal(signal.SIGTERM)
    ended = session.end()
    assert ended.code == 143
    assert "No broker exited in time" not in ended.stderr
    assert list(short_place.glob("flux-*")) == []
