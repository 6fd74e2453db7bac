"""Only commands that open a standard stream by its path are reported."""

from __future__ import annotations

import json

import pytest

from pytest_flux.pedantic.stream_paths import opened_by_command, opened_by_job, opened_by_script

SHELL_TEXTS = {
    "echo x >/dev/stderr": "/dev/stderr",
    'echo "it\'s # no comment" >> "/dev/stdout"': "/dev/stdout",
    "echo $# >/dev/fd/2": "/dev/fd/2",
    "date | tee /dev/stderr | wc": "/dev/stderr",
    "dd of=/dev/stdout 2>&1": "/dev/stdout",
    "cc -o/dev/stdout \\\n 2>log": "/dev/stdout",
    "# it's a comment\ncat /dev/stdin": "/dev/stdin",
    "date | wc; cat /dev/stdin || true": "/dev/stdin",
    "awk '{ print }' >/dev/stderr": "/dev/stderr",
    'timeout 9 bash -c "echo \\"x\\" >/dev/stderr"': "/dev/stderr",
    "python3 -c 'open(\"/dev/stderr\")'": "/dev/stderr",
    "python3 tool.py --log=/dev/stderr": "/dev/stderr",
    "echo >/dev/stderr; exec 2>log": "/dev/stderr",
    "exec >log; echo >/dev/stderr": "/dev/stderr",
    "exec 2>&1 >log; echo >/dev/stderr": "/dev/stderr",
    "date 2>log; echo >/dev/stderr": "/dev/stderr",
    "if true; then echo >/dev/stderr; fi >log": "/dev/stderr",
    'echo "a $(echo x >/dev/stderr && date)"': "/dev/stderr",
    "echo x >/proc/$$/fd/2": "/proc/self/fd/2",
    'echo "$(cp file /dev/stdout)" "\\$(tee /dev/stderr)"': "",
    "echo '$(tee /dev/stderr)'": "",
    'cat "${1:-/dev/stdin}"': "",
    "exec 2>log; echo >/dev/stderr": "",
    "exec >log 2>&1; date; echo >/dev/stderr": "",
    "exec 2> >(tee log); echo >/dev/stderr": "",
    "tee /dev/stderr >log 2>&1": "",
    "{ echo >/dev/stderr; } 2>log": "",
    "(echo >/dev/stdout) | wc": "",
    "date | (true; cat /dev/stdin)": "",
    "date | while true; do cat /dev/stdin; done": "",
    "# never write to /dev/stderr": "",
    "true # >/dev/stderr": "",
    "echo 'do not use >/dev/stderr' /dev/stderr": "",
    "awk 'BEGIN { print 1 > \"/dev/stderr\" }'": "",
    "env A=1 /usr/bin/gawk -v out=/dev/stderr -f program": "",
    "date | cat /dev/stdin": "",
    "cat /dev/stdin <file": "",
    "tee /dev/stdout | wc": "",
    "a=$(cp file /dev/stdout)": "",
    "a=$(date | tee /dev/stdout)": "",
    "a=$(b=$(date); cp file /dev/stdout)": "",
    "a=`cp file /dev/stdout`": "",
    "diff <(cp file /dev/stdout) file": "",
    "date | # sorted\n  sort /dev/stdin": "",
    "a=$(date); b=`date`; diff <(date) file; cp file /dev/stdout": "/dev/stdout",
    "a=$(date | tee /dev/stderr)": "/dev/stderr",
    "tee /dev/stderr 2>log": "",
    "tee /dev/stdout /dev/stderr &>log": "",
    "echo >log >/dev/stdout": "",
    "cat /dev/stderr.log /mnt/dev/stdin": "",
    "python3 -c 'pass # \"/dev/stderr\"'": "",
}


@pytest.mark.parametrize(("text", "path"), SHELL_TEXTS.items())
def test_shell_text(text, path):
    assert "".join(opened_by_command(["sh", "-c", text])) == path
    assert "".join(opened_by_script(f"#!/usr/bin/env bash\n{text}\n")) == path


@pytest.mark.parametrize(
    ("script", "paths"),
    [
        ('#!/usr/bin/awk -f\n{ print > "/dev/stderr" }', []),
        ('Data that mentions "/dev/stderr"', []),
        ('#!/usr/bin/python3\n# "/dev/stdin"\nopen("/dev/stderr")', ["/dev/stderr"]),
    ],
)
def test_files_of_a_job(script, paths):
    system = {"files": {"script": {"data": script}}, "job": {"name": "/dev/stdout"}}
    jobspec = {"tasks": [{"command": ["true"]}], "attributes": {"system": system}}
    assert list(opened_by_job(json.dumps(jobspec).encode())) == paths


@pytest.mark.parametrize(
    ("options", "paths"),
    [
        ({"output": {"stdout": {"type": "file", "path": "log"}}}, ["/dev/stdin", "/dev/stdout"]),
        ({"input": {"stdin": {"type": "file", "path": "data"}}}, ["/dev/stdout"]),
        ({"pty": 1}, []),
    ],
)
def test_streams_that_are_not_sockets(options, paths):
    command = ["cp", "/dev/stdin", "/dev/stdout"]
    jobspec = {"tasks": [{"command": command}], "attributes": {"system": {"shell": {"options": options}}}}
    assert list(opened_by_job(json.dumps(jobspec).encode())) == paths


def test_a_malformed_jobspec_is_left_to_the_job_shell():
    assert list(opened_by_job(b'{"tasks": [{"command": 1}]}')) == []
