"""Who may run processes beside a job, and in which environment."""

import errno
from unittest import mock

import pytest

import pytest_flux
from pytest_flux.embedded.broker.services.rexec import RexecService
from pytest_flux.embedded.broker.services.shell_rexec import ShellRexecService
from pytest_flux.environment import login_node
from pytest_flux.protocol.message import REQUEST, Message


def service_of(router, attributes):
    return ShellRexecService(router, mock.Mock(), mock.Mock(), attributes, dict, 1000)


@pytest.mark.parametrize("userid", [0, 1000])
def test_only_the_user_of_the_job_is_served(userid):
    router, message = mock.Mock(), Message(REQUEST, "1000-shell-1.rexec.exec", userid=userid)
    with mock.patch.object(RexecService, "receive") as receive:
        service_of(router, mock.Mock()).receive(message)
    assert [call.args[1] for call in router.refuse.mock_calls] == ([] if userid else [errno.EPERM])
    assert receive.called == bool(userid)


@pytest.mark.parametrize(
    ("has_fake_nodes", "host", "name"), [(True, "n1", "n1"), (True, "?", None), (False, "n1", None)]
)
def test_the_environment_is_that_of_a_task(has_fake_nodes, host, name):
    attributes = mock.Mock(has_fake_nodes=has_fake_nodes, get={"local-uri": "uri"}.get, host_of=lambda _: host)
    with mock.patch.object(RexecService, "environ", return_value={login_node.RETRIES: login_node.BLOCKED}):
        environ = service_of(mock.Mock(), attributes).environ(mock.Mock(), 1)
    assert (environ["FLUX_URI"], environ.get("HOSTNAME"), login_node.RETRIES in environ) == ("uri", name, False)


_BESIDE = """
mkfifo end
id=$(flux submit {option} cat end)
flux job wait-event -p exec $id shell.start >/dev/null
{{ flux exec --jobid $id sh -c '{command}'; echo $? >status; }} | {{ flux job status $id; wc -l; }}
cat status
"""


@pytest.mark.slow
def test_a_client_that_is_behind_gets_the_rest_after_the_job(tmp_path):
    # The client blocks once its own pipe is full. The other lines exceed the window of flow control.
    script = _BESIDE.format(option="", command="yes | head -n 50000; echo >end; exec sleep 1000")
    with pytest_flux.start(broker="embedded") as flux:
        assert flux.run(script, cwd=tmp_path, timeout=60).stdout.split() == ["50000", "143"]


@pytest.mark.slow
def test_a_process_that_ignores_sigterm_is_killed(engine, tmp_path):
    option = "-o rexec-shutdown-timeout=1s" if engine == "system" else ""
    script = _BESIDE.format(option=option, command='trap "" TERM; echo >end; exec sleep 1000')
    with pytest_flux.start(broker=engine) as flux:
        assert flux.run(script, cwd=tmp_path, timeout=60).stdout.split() == ["0", "137"]
