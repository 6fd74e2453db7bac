"""``--caliper-profile``. To test with the real library too, set CALIPER to the directory of ``libcaliper.so``."""

import os
import re
import shutil
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

# Like Caliper, it writes only if the process exits normally.
RECORDER = r"""
#include <stdio.h>
#include <unistd.h>

static char calls[1 << 20], *next = calls;

void cali_config_set(char *name, char *value) { next += sprintf(next, "set %s=%s\n", name, value); }
void cali_create_attribute(char *name, int type, int bits) { next += sprintf(next, "%s %d %d\n", name, type, bits); }
void cali_begin_int_byname(char *name, int value) { next += sprintf(next, "begin %s=%d\n", name, value); }
void cali_begin_string_byname(char *name, char *value) { next += sprintf(next, "begin %s=%s\n", name, value); }
void cali_end_byname(char *name) { next += sprintf(next, "end %s\n", name); }

__attribute__((destructor)) static void write_calls(void) {
    char path[32];
    sprintf(path, "%d.cali", getpid());
    FILE *file = fopen(path, "w");
    fputs(calls, file);
    fclose(file);
}
"""
PROFILE = "--caliper-profile=thread-trace"
PING = "flux ping -c1 0 && flux ping -c1 1 && flux run flux event pub --loopback hello"
ENDINGS = pytest.mark.parametrize(
    ("ending", "status"), [("true", 0), ("kill $LAUNCHER && exec sleep 100", 143)], ids=["normal", "SIGTERM"]
)


@pytest.fixture
def start(tmp_path):
    def start(*arguments, broker="embedded"):
        command = [sys.executable, "-m", "pytest_flux", f"--broker={broker}", *arguments]
        return subprocess.run(
            ["sh", "-c", 'export LAUNCHER=$$; exec "$@"', "sh", *command],
            cwd=tmp_path,
            env={**os.environ, "SHELL": "/bin/sh"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=120,
        )

    return start


@pytest.fixture
def build_library(tmp_path, monkeypatch):
    if not shutil.which("cc"):
        pytest.skip("needs cc")
    monkeypatch.setenv("LD_LIBRARY_PATH", str(tmp_path), prepend=":")
    command = ["cc", "-shared", "-fPIC", "-xc", "-", "-o", tmp_path / "libcaliper.so"]
    return lambda source: subprocess.run(command, input=source, text=True, check=True)


@pytest.fixture
def real_library(monkeypatch):
    if not os.environ.get("CALIPER"):
        pytest.skip("CALIPER does not name the directory of libcaliper.so")
    monkeypatch.setenv("LD_LIBRARY_PATH", os.path.abspath(os.environ["CALIPER"]), prepend=":")


@ENDINGS
def test_each_broker_records_its_rank_and_requests(start, build_library, tmp_path, ending, status):
    build_library(RECORDER)
    assert start("-s2", PROFILE, f"{PING} && {ending}").returncode == status
    profiles = sorted(path.read_text() for path in tmp_path.glob("*.cali"))
    assert len(profiles) == 2
    assert "topic=event.subscribe" in "".join(profiles)
    for rank, calls in enumerate(profiles):
        assert calls.startswith(f"flux.message.topic 4 256\nbegin flux.rank={rank}\n")
        assert calls.count("begin flux.message.topic=broker.ping\nend flux.message.topic\n") == 1
        assert calls.count("begin flux.message.topic") == calls.count("end flux.message.topic")


def test_a_nested_instance_inherits_the_variables_but_is_not_profiled(start, build_library, tmp_path):
    build_library(RECORDER)
    done = start(PROFILE, "flux alloc -n1 printenv CALI_CONFIG_PROFILE")
    assert (done.stdout, done.stderr) == ("thread-trace\n", "")
    assert len(list(tmp_path.glob("*.cali"))) == 1


@pytest.mark.parametrize("is_loadable", [True, False])
def test_an_unusable_library_gives_one_line(start, build_library, tmp_path, is_loadable):
    build_library("int unused;")
    if not is_loadable:
        (tmp_path / "libcaliper.so").write_text("text")
    done = start("-s2", PROFILE, "flux run echo ran")
    assert (done.returncode, done.stdout) == (0, "ran\n")
    assert re.fullmatch(r".*--caliper-profile is ignored: .*LD_LIBRARY_PATH\n", done.stderr)


def test_real_brokers_get_a_warning(start):
    done = start("-X", "-s2", PROFILE, broker=shutil.which("true"))
    assert done.returncode == 0
    assert re.fullmatch(r"flux-start: Warning: .*--enable-caliper.*--broker=embedded\n", done.stderr)


@ENDINGS
@pytest.mark.tools
def test_the_real_library_writes_one_trace_for_each_broker(start, real_library, tmp_path, ending, status):
    assert start("-s2", PROFILE, f"{PING} && {ending}").returncode == status
    ranks = []
    for path in tmp_path.glob("*.cali"):
        nodes = re.findall(r"^__rec=node,id=(\d+),attr=(\d+),data=([^,\n]*)", path.read_text(), re.MULTILINE)
        names = {number: data for number, _, data in nodes}
        values = {(names.get(attribute), data) for _, attribute, data in nodes}
        assert ("flux.message.topic", "broker.ping") in values
        ranks += [data for name, data in values if name == "flux.rank"]
    assert sorted(ranks) == ["0", "1"]


@pytest.mark.tools
def test_the_real_library_reports_the_time_of_each_topic(start, real_library, monkeypatch):
    monkeypatch.setenv("CALI_CONFIG", "runtime-report")
    done = start("--caliper-profile=default", "flux ping -c1 0")
    assert re.search(r"^broker\.ping +\d", done.stderr, re.MULTILINE)


@pytest.mark.tools
@pytest.mark.parametrize(
    ("variable", "value", "output", "own"),
    [
        ("CALI_RECORDER_FILENAME", "app.cali", "app.cali", "app"),
        ("CALI_CONFIG_FILE", "app.config", "my app.cali", "my app"),
        ("CALI_CONFIG", 'runtime-report(output="my app.txt")', "my app.txt", "my app"),
        ("CALI_CONFIG", "hatchet-region-profile(output=none,output.format=cali)", "none.cali", "none"),
        ("CALI_CONFIG", "event-trace,output=app.cali", "app.cali", "app"),
        (
            "CALI_CONFIG",
            "hatchet-region-profile(output.format=cali)",
            "region_profile.cali",
            "hatchet-region-profile",
        ),
    ],
)
def test_the_real_library_does_not_overwrite_the_output_of_a_job(
    start, real_library, tmp_path, monkeypatch, variable, value, output, own
):
    (tmp_path / "app.config").write_text('CALI_RECORDER_FILENAME="my app.cali"\n')
    monkeypatch.setenv(variable, value)
    assert start("-s2", PROFILE, f"{PING} && flux run printenv {variable} >'{output}'").returncode == 0
    assert (tmp_path / output).read_text() == f"{value}\n"
    expected = {f"{own}.broker-{rank}{os.path.splitext(output)[1]}" for rank in (0, 1)}
    assert {path.name for path in tmp_path.glob(f"{own}.*.*")} == expected


def test_only_the_broker_sees_its_own_recipes(start, build_library, monkeypatch):
    show = 'int bits) { char *getenv(const char *); fputs(getenv("CALI_CONFIG"), stderr);'
    build_library(RECORDER.replace("int bits) {", show))
    monkeypatch.setenv("CALI_CONFIG", "spot(output=a)")
    done = start(PROFILE, "printenv CALI_CONFIG")
    assert (done.stdout, done.stderr) == ("spot(output=a)\n", "spot(output=a.broker-0)")
    monkeypatch.setenv("CALI_CONFIG", "load(my.json),mine")
    done = start("-s2", PROFILE, "printenv CALI_CONFIG")
    assert done.stdout == "load(my.json),mine\n"
    assert (done.stderr.count("brokers ignore CALI_CONFIG"), done.stderr.count("my.json")) == (1, 1)


@pytest.mark.parametrize(("name", "own"), [("app.txt", ["app.broker-0.txt"]), ("stdout", ["stdout"])])
def test_a_broker_gets_its_own_output_file(start, build_library, tmp_path, monkeypatch, name, own):
    build_library(RECORDER)
    monkeypatch.setenv("CALI_REPORT_FILENAME", name)
    assert start(PROFILE, "printenv CALI_REPORT_FILENAME").stdout == f"{name}\n"
    [calls] = tmp_path.glob("*.cali")
    assert re.findall("set CALI_REPORT_FILENAME=(.*)", calls.read_text()) == own
