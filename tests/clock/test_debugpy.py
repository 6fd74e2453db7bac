"""Virtual time and stand-ins under debugpy, the debugger of VS Code, with its default settings."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
import threading
import time
from contextlib import suppress

import pytest

pytest.importorskip("time_machine")
pytest.importorskip("debugpy")

TEST = """
import subprocess, sys, pytest

@pytest.mark.flux(broker="embedded", clock="manual")
def test_it(flux_instance):
    def solver(call):
        return None  # breakpoint

    flux_instance.program("solver", solver, takes="1h")
    flux_instance.program("plot", takes="1h")
    with flux_instance.environ(), flux_instance.clock.follow(processes=True):
        subprocess.run(["flux", "run", "solver"], check=True)  # breakpoint
        assert subprocess.check_output([sys.executable, "tool.py"]) == b"3660\\n"
"""
TOOL = """
import subprocess, time
start = time.time()
subprocess.run(["plot"], check=True)  # breakpoint
time.sleep(60)
print(round(time.time() - start))
"""
CONSOLE = """
import pytest

@pytest.mark.flux(broker="embedded")
def test_it(flux_instance):
    solver = flux_instance.program("solver")
    assert solver.calls  # breakpoint
"""


class Editor:
    """Speaks the Debug Adapter Protocol. Like an editor, it attaches to each child that the debugger announces."""

    def __init__(self, files, expression="None"):
        self.expression = expression
        """The input for the Debug Console at each breakpoint."""
        self.files, self.stops, self.children, self.output = files, [], [], ""

    def debug(self, reader, writer, request, settings):
        """Return the exit code of a launched program."""

        def send(command, **arguments):
            body = json.dumps({"seq": 1, "type": "request", "command": command, "arguments": arguments}).encode()
            writer.write(b"Content-Length: %d\r\n\r\n%b" % (len(body), body))
            writer.flush()

        status = None
        send("initialize", adapterID="test")
        while header := reader.readline():
            reader.readline()
            message = json.loads(reader.read(int(header.partition(b":")[2])))
            kind, body = message.get("event") or message.get("command"), message.get("body")
            if kind == "initialize":
                send(request, **settings)
            elif kind == "initialized":
                for file in self.files:
                    lines = [n for n, line in enumerate(file.read_text().split("\n"), 1) if "# breakpoint" in line]
                    send("setBreakpoints", source={"path": str(file)}, breakpoints=[{"line": n} for n in lines])
                send("configurationDone")
            elif kind == "stopped":
                send("stackTrace", threadId=(thread := body["threadId"]))
            elif kind == "stackTrace":
                self.stops.append(body["stackFrames"][0]["name"])
                # Long enough for the tool to notice if its clock ran meanwhile.
                time.sleep(1 if self.stops[-1] == "<module>" else 0)
                send("evaluate", expression=self.expression, context="repl", frameId=body["stackFrames"][0]["id"])
            elif kind == "evaluate":
                send("continue", threadId=thread)
            elif kind == "output":
                self.output += body["output"]
            elif kind == "debugpyAttach":
                self.children.append(threading.Thread(target=self.attach, args=[body]))
                self.children[-1].start()
            elif kind == "exited":
                status = body["exitCode"]
            elif kind == "terminated":
                send("disconnect")
            elif kind == "disconnect":
                break
        return status

    def attach(self, settings):
        address = settings["connect"]["host"], settings["connect"]["port"]
        with suppress(OSError), socket.create_connection(address) as connection, connection.makefile("rwb") as stream:
            self.debug(stream, stream, "attach", settings)


def debug_pytest(editor, tmp_path):
    (tmp_path / "pytest.ini").touch()
    settings = {
        "module": "pytest",
        "args": ["-p", "pytest_flux.plugin", f"--basetemp={tmp_path}/t"],
        "env": {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        "cwd": str(tmp_path),
        "console": "internalConsole",
        "python": sys.executable,
    }
    command = [sys.executable, "-m", "debugpy.adapter"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as adapter:
        try:
            status = editor.debug(adapter.stdout, adapter.stdin, "launch", settings)
        finally:
            adapter.kill()
    for child in editor.children:
        child.join()
    assert status == 0, editor.output


@pytest.mark.slow
def test_the_debugger_stops_in_the_users_code_and_follows_no_process_of_ours(tmp_path):
    (test := tmp_path / "test_it.py").write_text(TEST)
    (tool := tmp_path / "tool.py").write_text(TOOL)
    debug_pytest(editor := Editor([test, tool]), tmp_path)
    assert (editor.stops, len(editor.children)) == (["test_it", "solver", "<module>"], 1)


@pytest.mark.slow
def test_a_stand_in_answers_a_job_from_the_debug_console(tmp_path):
    (test := tmp_path / "test_it.py").write_text(CONSOLE)
    debug_pytest(Editor([test], "flux_instance.run('flux run solver')"), tmp_path)
