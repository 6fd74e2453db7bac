"""Borderline command lines on a small instance, with the verdicts of flux-core."""

import pytest

import pytest_flux
from pytest_flux.embedded.commands.flux import main
from pytest_flux.environment import site_environ


@pytest.fixture(scope="module")
def site():
    with pytest_flux.start(broker="embedded") as site:
        for name in "abc":
            site.submit(["true"], name=name, urgency=0).wait("SCHED")
        yield site


@pytest.fixture
def flux(site, monkeypatch, capsys):
    monkeypatch.setenv("FLUX_URI", site.uri)

    def flux(line):
        return main(line.split()), capsys.readouterr().out.split()

    return flux


@pytest.mark.parametrize(("count", "names"), [(3, "abc"), (2, "ab"), (1, "ab")])
def test_a_count_drops_only_the_last_of_the_named_jobs(site, flux, count, names):
    ids = " ".join(str(int(job.id)) for job in site.jobs)
    assert flux(f"jobs -c{count} -no {{name}} {ids}") == (0, list(names))


def test_an_older_release_lists_all_named_jobs(site, flux, monkeypatch):
    monkeypatch.setenv(site_environ.VERSION, "0.74.0")
    ids = " ".join(str(int(job.id)) for job in site.jobs if job.name in ("a", "b", "c"))
    assert flux(f"jobs -c1 -no {{name}} {ids}") == (0, list("abc"))


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("pgrep --count=1 -no {name} .", (0, ["a"])),
        ("pgrep --count=-1 -no {name} .", (1, [])),
        ("pgrep -o {instance.stats.total} a", (1, [])),
        ("pgrep --filter=all *", (2, [])),
        ("jobs --level=x", (2, [])),
        ("jobs --color=", (2, [])),
        ("jobs --json --stats x", (2, [])),
        ("resource drain --color 0 why", (2, [])),
        ("kvs put --namespace= a=1", (1, [])),
    ],
)
def test_verdict(flux, line, expected):
    assert flux(line) == expected


def test_statistics_alone_ignore_the_filters(flux):
    code, words = flux("jobs --stats-only --filter=R")
    assert (code, words[6:8]) == (0, ["3", "pending,"])


def test_the_host_of_a_task_wins_over_its_node(site, flux):
    job = site.submit(["true"])
    job.result()
    assert flux(f"job taskmap --nodeid=0 --hostname=0 {int(job.id)}") == flux("hostlist instance")
