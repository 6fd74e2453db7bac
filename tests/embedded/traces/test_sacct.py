"""sacct output as Slurm prints it: unquoted text, local times, and dumps that people have pasted together."""

import random
from datetime import UTC, timedelta, timezone

import pytest

from pytest_flux.embedded.traces.formats import guess_format
from pytest_flux.embedded.traces.job import TraceJob
from pytest_flux.embedded.traces.sacct.jobs import parse_sacct
from pytest_flux.embedded.traces.sacct.local_time import find_timezone
from pytest_flux.protocol.errors import ProtocolError

DATE, STAMP = "2024-01-01T00:00:00", 1704067200


def read(text, zone=UTC):
    assert guess_format(text) == "sacct"
    return list(parse_sacct(text.splitlines(keepends=True), zone))


@pytest.fixture
def new_york():
    try:
        return find_timezone("America/New_York")
    except ValueError:
        pytest.skip("this system has no time zone database")


@pytest.mark.parametrize(
    ("name", "constraints"),
    [("a", "red|blue"), ("a|b", "red"), ("a|b|c", "x|y"), ("a\nb", "c"), ("a", "for i in 1 2\n\ndo x | y\ndone")],
)
def test_text_with_delimiters_and_newlines(name, constraints):
    row = f"|{DATE}|01:00:00|{name}|64|900|{constraints}\n"
    jobs = read(f"JobID|Submit|Elapsed|JobName|NCPUS|Priority|Constraints\n1{row}2{row}")
    assert [(job.name, job.processors) for job in jobs] == [("1", 64), ("2", 64)]


@pytest.mark.parametrize("delimiter", ["|", ",", ";", "\t"])
@pytest.mark.parametrize("gap", ["", " \r", "\n\n", "||||||"])
def test_empty_rows(delimiter, gap):
    rows = [f"{number}|batch|relax|{DATE}|01:00:00|4|COMPLETED" for number in (1, 2, 3)]
    text = f"\n{gap}\n".join(["JobID|Partition|JobName|Submit|Elapsed|NCPUS|State", *rows, ""])
    jobs = read(text.replace("|", delimiter))
    assert [(job.name, job.queue, job.processors) for job in jobs] == [(name, "batch", 4) for name in "123"]


def test_ambiguous_row_names_line_and_columns():
    text = f"WorkDir|Submit|Elapsed|JobID|JobName|NCPUS|Comment\n/|{DATE}|1:00|1|a|4|c\n/|{DATE}|1:00|2|a|8|4|c\n"
    with pytest.raises(ProtocolError, match=r"line 3 .* \(NCPUS could be '4' or '8'\): JobName or Comment contains"):
        read(text)


def test_text_does_not_swallow_a_row_with_another_date_format():
    with pytest.raises(ProtocolError, match="line 3 of sacct is malformed: Submit is '25 Apr'"):
        read(f"JobID|Submit|Elapsed|NCPUS|JobName\n1|{DATE}|1:00|4|a\n2|25 Apr|1:00|4|b\n")


def test_unusual_values_in_unused_columns():
    jobs = read(f"JobID|Submit|Elapsed|NCPUS|UID|JobName\n1|{DATE}|1:00|4|anon|a\n2|{DATE}|1:00|8|anon|b\n")
    assert [job.processors for job in jobs] == [4, 8]


@pytest.mark.parametrize("delimiter", ["<>", "|||", "@@", " | ", "XYZ", "\x1f", ","])
def test_delimiters(delimiter):
    rows = [
        ("JobIDRaw", "Submit", "Elapsed", "AllocTRES", "State"),
        ("7", DATE, "10:00", "cpu=4,mem=1G,node=2", "FAILED"),
    ]
    text = "".join(delimiter.join(row) + "\n" for row in rows)
    assert read(text) == [TraceJob("7", STAMP, 600, 4, 600, nodes=2)]


def test_a_job_listed_in_two_concatenated_dumps_is_read_once():
    """The dumps have different columns, and each is preceded by its shell command line."""
    text = f"""\
[ann@login ~]$ sacct -P --format=JobID,Submit,Elapsed,NCPUS,JobName
JobID|Submit|Elapsed|NCPUS|JobName
1|{DATE}|1:00|1|a
2|{DATE}|1:00|2|b
[ann@login ~]$ sacct -P -o NCPUS,JobID,Submit,Elapsed
NCPUS|JobID|Submit|Elapsed
2|2|{DATE}|1:00
3|3|{DATE}|1:00
"""
    assert [(job.name, job.processors) for job in read(text)] == [("1", 1), ("2", 2), ("3", 3)]


def test_run_time_from_start_and_end():
    text = f"""\
JobID|Submit|Start|End|Suspended|NCPUS
1|{DATE}|2024-01-01T01:00:00|2024-01-01T02:00:00|00:10:00|1
2|{DATE}|2024-01-01T01:00:00|Unknown|00:00:00|1
3|{DATE}|None|2024-01-01T02:00:00|00:00:00|1
"""
    assert [(job.name, job.runtime) for job in read(text)] == [("1", 3000)]


@pytest.mark.parametrize(("suffix", "hours"), [("-0400", 4), ("-04:00", 4), ("+01", -1), ("Z", 0), ("", -9)])
def test_offsets(suffix, hours):
    (job,) = read(f"JobID|Submit|Elapsed|NCPUS\n1|{DATE}{suffix}|1:00|1\n", timezone(timedelta(hours=9)))
    assert job.submit == STAMP + hours * 3600


def test_daylight_saving_time(new_york):
    times = ["03-10T01:50", "03-10T03:10", "11-03T00:50", "11-03T01:50", "11-03T01:10", "11-03T01:55", "11-03T02:00"]
    rows = "".join(f"{number}|2024-{time}:00|1:00|1\n" for number, time in enumerate(times))
    minutes = [job.submit / 60 for job in read(f"JobID|Submit|Elapsed|NCPUS\n{rows}", new_york)]
    assert minutes[1] - minutes[0] == 20
    assert [minute - minutes[2] for minute in minutes[3:]] == [60, 80, 125, 130]
    row = "1|2024-11-03T00:00:00|2024-11-03T01:50:00|2024-11-03T01:10:00|1"
    assert read(f"JobID|Submit|Start|End|NCPUS\n{row}", new_york)[0].runtime == 1200


def test_unknown_time_zone():
    with pytest.raises(ValueError, match="timezone='Mars/Olympus': unknown time zone"):
        find_timezone("Mars/Olympus")


def test_missing_header():
    with pytest.raises(ProtocolError, match="no header line with column names; export without --noheader"):
        read(f"1|{DATE}|1:00|4\n")


def random_dump(source):
    """A dump with hostile text in random columns, and the jobs that it describes."""
    delimiter = source.choice(["|", "|", "|", ";", ",", "<>"])
    pieces = [delimiter] * 4 + ["\n", "\n", "a", "x y", "7", "64", "", "00:10:00", "0:0", "COMPLETED", "cpu=2"]
    texts = source.sample(["JobName", "Constraints", "SubmitLine", "Comment", "NewColumn"], source.randint(1, 3))
    others = source.sample(["User", "Priority", "Eligible", "State", "ExitCode", "Account"], source.randint(0, 6))
    names = ["JobID", "Submit", "Elapsed", "NCPUS", *texts, *others]
    source.shuffle(names)
    lines, jobs = [delimiter.join(names)], []
    for number in range(1, source.randint(2, 5)):
        processors, minutes = source.randint(1, 99), source.randint(10, 59)
        row = {"JobID": number, "Submit": f"2024-01-01T00:00:0{number}", "Elapsed": f"00:{minutes}:00"}
        row |= {"NCPUS": processors, "User": "ann", "Priority": 900, "Eligible": DATE, "State": "COMPLETED"}
        row |= {"ExitCode": "0:0", "Account": "lab"}
        row |= {name: "".join(source.choices(pieces, k=source.choice([0, 1, 1, 3, 6]))) for name in texts}
        lines.append(delimiter.join(str(row[name]) for name in names))
        user = "ann" if "User" in names else ""
        jobs.append(TraceJob(str(number), STAMP + number, minutes * 60, processors, minutes * 60, user))
    return "\n".join(lines) + "\n", jobs


@pytest.mark.parametrize("count", [1000, pytest.param(100_000, marks=[pytest.mark.slow, pytest.mark.soak])])
def test_rows_are_read_correctly_or_rejected(count):
    rejected = 0
    for seed in range(count):
        text, jobs = random_dump(random.Random(seed))
        try:
            found = read(text)
        except ProtocolError:
            rejected += 1
        else:
            assert found == jobs, f"seed {seed}:\n{text}"
    print(f"{rejected} of {count} rejected")
    # Rejecting everything would never misread, either.
    assert rejected < count / 4


@pytest.mark.parametrize("header", ["JobID|Submit|Elapsed|NCPUS|State\n", ""])
@pytest.mark.parametrize("is_reversed", [False, True])
def test_overlapping_exports(header, is_reversed):
    second = f"2|{DATE}|1:00|1|COMPLETED\n"
    exports = [f"1|{DATE}|4:00|1|RUNNING\n{second}", f"1|{DATE}|10:00|1|COMPLETED\n{second}"]
    if is_reversed and header:
        exports.reverse()
    jobs = read("JobID|Submit|Elapsed|NCPUS|State\n" + header.join(exports))
    assert [(job.name, job.runtime, job.limit) for job in jobs] == [("1", 600, 600), ("2", 60, 60)]


def test_overlapping_exports_without_states():
    text = "".join(f"JobID|Submit|Elapsed|NCPUS\n1|{DATE}|{minutes}:00|1\n" for minutes in (1, 3, 2))
    assert [job.runtime for job in read(text)] == [180]
