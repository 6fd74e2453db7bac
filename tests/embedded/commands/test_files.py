"""Files of each kind that people write: the same result however they are saved, or an error that names the cause."""

from __future__ import annotations

import io
import json
import re
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from pytest_flux.embedded.broker.core.config import load_config
from pytest_flux.embedded.broker.resource.config import load_json
from pytest_flux.embedded.commands.command import CommandError
from pytest_flux.embedded.commands.flux import main
from pytest_flux.embedded.commands.format import load_file
from pytest_flux.embedded.commands.programs.cron import parse_crontab
from pytest_flux.embedded.commands.submit.inheritance import filter_environment
from pytest_flux.embedded.text_file import read_text
from pytest_flux.embedded.traces.files import read_trace
from pytest_flux.protocol.errors import ProtocolError

Capture = pytest.CaptureFixture[str]

FORMS: dict[str, Callable[[str], bytes]] = {
    "clean": str.encode,
    "with a byte order mark": lambda text: text.encode("utf-8-sig"),
    "in UTF-16": lambda text: text.encode("utf-16"),
    "with Windows' ends of lines": lambda text: text.replace("\n", "\r\n").encode(),
    "without the last newline": lambda text: text.removesuffix("\n").encode(),
}


def printed(*words: str) -> Callable[[Path], str]:
    """What `flux` prints. ``FILE`` stands for the file; without that word, the file is standard input."""

    def run(path: Path) -> str:
        with pytest.MonkeyPatch.context() as patch:
            output = io.StringIO()
            patch.setattr(sys, "stdout", output)
            patch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(path.read_bytes())))
            if status := main([word.replace("FILE", str(path)) for word in words]):
                raise CommandError(f"exit code {status}")
        return output.getvalue()

    return run


def in_jobspec(*keys: str, words: tuple[str, ...]) -> Callable[[Path], object]:
    """A part of the job that `flux run` would submit."""
    run = printed("run", "--dry-run", *words, "true")

    def read(path: Path) -> object:
        value = json.loads(run(path))
        for key in keys:
            value = value[key]
        return value

    return read


def environment(path: Path) -> dict[str, str]:
    return filter_environment([f"^{path}"], {})[0]


def directives(path: Path) -> tuple[object, ...]:
    system = json.loads(printed("batch", "--dry-run", "FILE")(path))["attributes"]["system"]
    script = system["files"]["script"]["data"]
    return system["job"]["name"], system["duration"], script.splitlines()


def crontab(path: Path) -> list[tuple[str, str]]:
    return [(" ".join(line.fields.values()), line.command) for line in parse_crontab(read_text(path))]


def trace(path: Path) -> list[tuple[object, ...]]:
    return [(job.name, job.runtime, job.processors, job.user) for job in read_trace(path)]


SCRIPT = '#!/bin/sh\n#FLUX: -n1 -t 2h --job-name="my analysis"\ntrue'
R = {"version": 1, "execution": {"R_lite": [{"rank": "0", "children": {"core": "0-3"}}], "nodelist": ["a"]}}
R["execution"] |= {"starttime": 0, "expiration": 0}  # type: ignore[operator]
SACCT = "JobID|User|Submit|Elapsed|NCPUS\n7|zoé|2024-02-01T10:00:00|00:10:00|4096\n"
CSV = SACCT.replace("|", ",")
JOB = ("7", 600.0, 4096, "zoé")

KINDS: dict[str, tuple[str, Callable[[Path], Any], object]] = {
    "hostlist": ("node1\nnode2, node3\n", printed("hostlist", "-"), "node[1-3]\n"),
    "env": ("A=é b\n\n# B=2\n-C*\n", environment, {"A": "é b"}),
    "script": (SCRIPT + "\n", directives, ("my analysis", 7200.0, SCRIPT.splitlines())),
    "crontab": ("0 5 * * 1 echo a # b\n", crontab, [("0 5 * * 1", "echo a")]),
    "programs": ('# all\n\n0 echo "a b"\n', printed("multi-prog", "-n0", "FILE"), "0: echo 'a b'\n"),
    "inputs": (
        "a\nb\n",
        printed("bulksubmit", "--dry-run", "echo", "{}", "::::", "FILE"),
        "bulksubmit: submit echo a\nbulksubmit: submit echo b\n",
    ),
    "resources": (
        '{"resources": [{"é": 1}]}\n',
        in_jobspec("resources", words=("--resources-json=FILE",)),
        [{"é": 1}],
    ),
    "option": (
        '{"é": 1}\n',
        in_jobspec("attributes", "system", "shell", "options", "a", words=("-o^a=FILE",)),
        {"é": 1},
    ),
    "R": (json.dumps(R) + "\n", printed("R", "decode", "--short"), "rank0/core[0-3]\n"),
    "config": ("# é\n[a]\nb = 1\n", lambda path: load_config(str(path)), {"a": {"b": 1}}),
    "formats": ("# é\n[a]\nb = 1\n", lambda path: load_file(f"{path}"), {"a": {"b": 1}}),
    "ids": ("ƒ2\nƒ3\n", printed("job", "id"), "1\n2\n"),
    "sacct": (SACCT, trace, [JOB]),
    "SWF": ("; é\n1 0 -1 60 4\n", trace, [("1", 60.0, 4, "")]),
}


@pytest.mark.parametrize("kind", KINDS)
def test_saved_by_editors_and_windows(kind: str, tmp_path: Path, capsys: Capture) -> None:
    text, read, expected = KINDS[kind]
    path = tmp_path / "file"
    for form, save in FORMS.items():
        path.write_bytes(save(text))
        # flux-core has no replay; it would misread everything else.
        if read is trace or not ("mark" in form or "UTF-16" in form):
            assert read(path) == expected, form
            continue
        with pytest.raises((CommandError, ProtocolError, ValueError)) as raised:
            read(path)
        assert "byte order mark" in f"{raised.value}{capsys.readouterr().err}", form


MISTAKES = [
    ("hostlist", "a\n# b\n", "stdin: line 2: '#' is invalid in a host name"),
    ("hostlist", '"a","b"\n', """line 1: '"' is invalid in a host name"""),
    ("hostlist", "a\n\nb\u00a0c\n", r"line 3: '\\xa0' is a non-breaking space"),
    ("env", "A=1\nexport B=2\n", "line 2: 'export B' is not a valid variable name"),
    ("env", "B = 2\n", "line 1: 'B ' is not a valid variable name"),
    ("env", "B: 2\n", "line 1: 'B: 2' is not a valid variable name"),
    ("env", 'B="a b"\n', "line 1: B: flux-core treats quotes as part of the value"),
    ("env", "B=“a”\n", "line 1: B: flux-core treats quotes as part of the value"),
    ("env", "B\u200b=a\n", "line 1: .* is an invisible character"),
    ("env", "B=1 # one\n", "line 1: B: flux-core reads a trailing comment as part of the value"),
    (
        "script",
        "#!/bin/sh\n#FLUX: -n1 -t 2 h\n",
        "line 2: 'h' is unexpected: quote arguments that contain spaces",
    ),
    ("script", "#!/bin/sh\n#FLUX: -n1 --job-name=“a b”\n", "line 2: .*typographic quote"),
    ("script", "#!/bin/sh\n#Flux: -n1\n", "line 2: not a directive"),
    ("script", "#!/bin/sh\n#FLUX -n1\n", "line 2: not a directive"),
    ("crontab", "0 5 * * 1\n", "Failed to process crontab line: 0 5 "),
    ("crontab", '0 5 * * 1 echo "#5"\n', "flux-core treats the last # as the start of a comment"),
    ("programs", "0 echo “a b”\n", "line 1: .*typographic quote"),
    ("R", json.dumps(R) + '{"version": 1,}', "Failed to read an R object: .*line 1"),
    # Python 3.13 and newer name the comma.
    ("option", '{"a": 1,\n}', "line 2 column 1|trailing comma .*line 1 column 8"),
    ("sacct", "JobID,Submit,NCPUS,Elapsed\n1,0,4.096,9:00\n", "line 2 of sacct is malformed: NCPUS is '4.096'"),
    ("SWF", "1 0 -1 60 4.096\n", r"line 1: the number of allocated processors \(column 5\) is '4.096'"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "text", "message"), MISTAKES, ids=lambda value: repr(value)[:20])
def test_what_would_be_misread(kind: str, text: str, message: str, tmp_path: Path, capsys: Capture) -> None:
    path = tmp_path / "file"
    path.write_text(text, encoding="utf-8")
    with pytest.raises((ValueError, CommandError)) as raised:
        KINDS[kind][1](path)
    assert re.search(message, f"{raised.value}{capsys.readouterr().err}")


@pytest.mark.slow
@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind not in ("sacct", "SWF")])
def test_in_another_encoding(kind: str, tmp_path: Path, capsys: Capture) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"#!\n\xe9\n")
    with pytest.raises((ValueError, CommandError)) as raised:
        KINDS[kind][1](path)
    assert "line 2: not utf-8 (byte 0xe9)" in f"{raised.value}{capsys.readouterr().err}"


@pytest.mark.parametrize(
    "text",
    [SACCT, r'{"id":7,"t_submit":1,"t_run":1,"t_cleanup":601,"ncores":4096,"username":"zoé","cwd":"\\x"}'],
)
def test_bytes_of_a_trace_that_are_not_utf_8_are_escaped(text: str, tmp_path: Path) -> None:
    (tmp_path / "trace").write_bytes(text.encode("latin-1"))
    assert trace(tmp_path / "trace") == [(*JOB[:3], "zo\\xe9")]


def test_load_json_rejects_a_byte_order_mark(tmp_path: Path) -> None:
    """flux-core rejects it too. Brokers use this function, so accepting the mark with a warning would go unseen."""
    path = tmp_path / "R"
    path.write_text(json.dumps(R), encoding="utf-8")
    assert load_json(str(path)) == R
    path.write_text(json.dumps(R), encoding="utf-8-sig")
    with pytest.raises(ProtocolError, match="/R: it begins with a byte order mark: save it as UTF-8 without one"):
        load_json(str(path))


def test_standard_input_keeps_carriage_returns_except_for_a_script(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"a\r\nb\r\n")
    listed = printed("bulksubmit", "--dry-run", r"--sep=\r\n", "echo", "{}")(path)
    assert listed == "bulksubmit: submit echo a\nbulksubmit: submit echo b\n"
    assert [line.command for line in parse_crontab("0 5 * * 1 true\r\n")] == ["true\r"]
    path.write_bytes(b"#!/bin/sh\r\ntrue\r\n")
    system = json.loads(printed("batch", "--dry-run", "-n1")(path))["attributes"]["system"]
    assert system["files"]["script"]["data"] == "#!/bin/sh\ntrue\n"
