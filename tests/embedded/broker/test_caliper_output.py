"""The names of a profiled broker's output files."""

import os

import pytest

from pytest_flux.embedded.broker.caliper_output import own_file_settings, own_recipes

REPORT = "CALI_REPORT_FILENAME"
CONFIG = f"""\
{REPORT}=default.txt
# [quoted]
{REPORT}= "a b.txt" # a comment
# {REPORT}=disabled.txt
# [stream]
{REPORT}=stderr
"""


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize(
    ("environ", "expected"),
    [
        ({"CALI_CONFIG_PROFILE": "thread-trace"}, "default.broker-3.txt"),
        ({"CALI_CONFIG_PROFILE": "stream, quoted"}, "a b.broker-3.txt"),
        ({"CALI_CONFIG_PROFILE": "stream"}, "stderr"),
        ({"CALI_CONFIG_FILE": "missing"}, None),
        ({"CALI_CONFIG_FILE": "missing,caliper.config"}, "default.broker-3.txt"),
        ({REPORT: "out-%mpi.rank%"}, "out-%mpi.rank%.broker-3"),
        ({REPORT: "/dev/null"}, "/dev/null"),
        ({REPORT: "/dev/stdout"}, "stdout"),
        ({REPORT: "none"}, "none"),
        ({REPORT: "fifo"}, "fifo.broker-3"),
        ({REPORT: "%flux.rank%"}, "%flux.rank%"),
    ],
)
def test_the_file_name_in_effect_gets_the_rank(tmp_path, monkeypatch, environ, expected, newline):
    monkeypatch.chdir(tmp_path)
    os.mkfifo("fifo")
    (tmp_path / "caliper.config").write_text(CONFIG, newline=newline)
    assert dict(own_file_settings(environ, 3)).get(REPORT) == expected


@pytest.mark.parametrize(
    ("recipes", "expected"),
    [
        ("runtime-report,profile.mpi", "runtime-report,profile.mpi"),
        ("runtime-profile(output=stdout)", "runtime-profile(output=stdout)"),
        ('spot(output = "a, b.cali")', r"spot(output=a\,\ b.broker-3.cali)"),
        ('a-profile(x(y,z),w=")")', 'a-profile(output=a-profile.broker-3,x(y,z),w=")")'),
        ("a-profile(output=/usr)", "a-profile(output=/usr.broker-3)"),
        ("event-trace", "event-trace(output=event-trace.broker-3.cali)"),
        ("a-profile(metadata(output=b))", "a-profile(output=a-profile.broker-3,metadata(output=b))"),
        ("spot(output(a)),output(b)", "spot(output=a.broker-3),output=b.broker-3"),
        ("a-profile(output=none)", "a-profile(output=none.broker-3)"),
        ("load(my.json),mine", None),
        ("runtime-profile,output=a", "runtime-profile,output=a.broker-3"),
        (
            "spot(output=my-profile),a-profile",
            "spot(output=my-profile.broker-3),a-profile(output=a-profile.broker-3)",
        ),
        ("a-profile(output.format=json)", "a-profile(output=a-profile.broker-3,output.format=json)"),
    ],
)
def test_the_output_of_a_recipe_gets_the_rank(recipes, expected):
    assert own_recipes(recipes, 3) == expected
