"""``--flux-report=FILE``: write one HTML page about the run: its tests, their instances, and their jobs.

The problem: data about an instance must be requested before the instance ends, by the process that holds it. That may
be a worker of pytest-xdist on another machine. But the page is one file, and the controller writes it.

A directory with a file from each process would need a file system that all processes share. The data that workers
return at their end (``workeroutput``) is lost if a worker crashes, including that of its earlier tests. So the data
travels in the reports of tests: an instance is collected when its fixture is torn down, and pytest makes the report
of the teardown after that. Instances that end after the last report (with ``-x``, or after ^C) are in
``workeroutput``. Without workers, the same code runs in one process.

What must stay true:

* An instance is collected once, before it ends, is replaced, or is returned to its owner: the pool calls
  ``pytest_flux_before_stop``. If a test stops it, that is ``pytest_flux_before_orderly_stop``, and a restart counts
  as another instance.
* Each instance has a key that is unique in the run. If several workers share an instance, the key is its URI, and
  their data is merged, in whatever order it arrives.
* Nothing here makes a test fail: if an instance does not answer a request, the page has a note about that.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import re
import shlex
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import pytest

from pytest_flux._version import __version__
from pytest_flux.client.report import collect, page
from pytest_flux.findings import text as findings_text
from pytest_flux.instance.attached import AttachedLifecycle
from pytest_flux.instance.log import LAUNCHER, by_writer
from pytest_flux.instance.settings import describe
from pytest_flux.plugin import activation
from pytest_flux.plugin.instances import run, used_instances
from pytest_flux.plugin.instances.sharing.pooled_instance import PooledInstance
from pytest_flux.plugin.reports import summary
from pytest_flux.plugin.reports.failure_report import facts
from pytest_flux.plugin.session import pytest_private
from pytest_flux.plugin.session.state import state_of
from pytest_flux.plugin.settings import options
from pytest_flux.plugin.verdict.evidence import Evidence, Position
from pytest_flux.plugin.verdict.phase import Phase
from pytest_flux.protocol.stdlog import LOG_INFO, SEVERITY_NAMES
from pytest_flux.system.unpatched import os, time

if TYPE_CHECKING:
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.instance.log import InstanceLog

_POOL_TIMEOUT = 5.0
_LONGEST_TEXT = 20000
# A line that a broker writes to standard error, without the time: APPNAME.SEVERITY[RANK]: TEXT.
_LINE = re.compile(r"([\w-]+)\.(\w+)\[(\d+)\]: (.*)")


class _Use:
    """An instance, from its first test to its end. ``marks`` are the positions in its log at which tests began.

    If the instance has a virtual clock, ``now`` is its last known time, and ``spans`` has the start and end of each
    test in that time.
    """

    def __init__(self, key: str, name: str, instance: FluxInstance, first: str) -> None:
        self.key = key
        self.name = name
        self.instance = instance
        self.first = first
        self.started = time.time()
        self.marks: list[tuple[int, str]] = []
        self.now: float | None = None
        self.spans: dict[str, tuple[float, float]] = {}
        self.jobs: dict[str, dict[str, Any]] = {}
        self.stories: dict[str, str] = {}
        self.faults: dict[tuple[float, str], None] = {}

    def is_answering(self) -> bool:
        """Whether rank 0 can answer requests."""
        return self.instance.lifecycle.may_respond

    def note_time(self) -> None:
        """Update ``now``, and the end of the latest test."""
        times = None
        if self.is_answering():
            with contextlib.suppress(OSError):
                times = collect.own_times(self.instance.lifecycle.client, _POOL_TIMEOUT)
        if times is None:
            return
        if self.now is None:
            self.started = self.now = times[0]
        nodeid = self.marks[-1][1]
        # The span begins at the end of the previous test, because the set-up of this test may have moved the clock.
        self.spans[nodeid] = (self.spans.get(nodeid, (self.now,))[0], times[1])
        self.now = times[1]

    def note_jobs(self, asked: dict[str, Any]) -> None:
        """Add new jobs, and update known ones."""
        self.jobs.update({job["number"]: job for job in asked["jobs"]})
        self.stories.update(asked["stories"])
        self.faults.update(
            {(time.timestamp(), what): None for time, what in self.instance.lifecycle.injected.fault_history}
        )


class Recorder:
    """The plugin that records a run for the page at ``path``."""

    def __init__(self, config: pytest.Config, path: str) -> None:
        self._config = config
        self._path = path
        self._began = time.time()
        self._is_worker = hasattr(config, "workerinput")
        self._uses: list[_Use] = []
        self._collected: list[dict[str, Any]] = []
        # The instances that the current test has stopped. Their output is added later, to include the shutdown.
        self._stopped: list[tuple[_Use, dict[str, Any], InstanceLog]] = []
        # Data about instances and tests from reports. Only the process that writes the page has it.
        self._instances: dict[str, dict[str, Any]] = {}
        self._tests: dict[str, dict[str, Any]] = {}
        self._problem = ""

    # -- instances, in the process that holds them

    def use(self, pooled: PooledInstance, item: pytest.Item) -> _Use:
        """Record that a test uses an instance."""
        use = self._find(pooled)
        if use is None:
            is_shared = isinstance(pooled.instance.lifecycle, AttachedLifecycle)
            # Use a random key: plugins may fork a process for each test, and counters would then repeat.
            key = pooled.instance.uri if is_shared else os.urandom(8).hex()
            use = _Use(key, pooled.name, pooled.instance, item.nodeid)
            use.started = state_of(self._config).started
            self._uses.append(use)
        if not use.marks or use.marks[-1][1] != item.nodeid:
            use.marks.append((pooled.mark, item.nodeid))
        return use

    def pytest_flux_before_restore(self, pooled: PooledInstance) -> None:
        """Collect the jobs of a test before its instance is restored, because restoring purges the jobs."""
        use = self._find(pooled)
        if use is not None and use.is_answering():
            lifecycle = use.instance.lifecycle
            use.note_jobs(collect.collect_jobs(lifecycle.client, _POOL_TIMEOUT, lifecycle.history.listed))
            use.note_time()

    def _find(self, pooled: PooledInstance) -> _Use | None:
        return next((use for use in self._uses if use.instance is pooled.instance), None)

    def pytest_flux_before_stop(self, pooled: PooledInstance) -> None:
        """Collect the data of an instance that is about to end."""
        use = self._find(pooled)
        if use is None:
            # No test has used the instance: its tests were skipped, or their set-up failed.
            return
        self._uses.remove(use)
        self._collected.append(_with_output(use, _collect(use), use.instance.lifecycle.run.output))

    def pytest_flux_before_orderly_stop(self, instance: FluxInstance) -> None:
        """Collect the data of an instance that the test or its fixture stops."""
        item = state_of(self._config).item
        if item is None:
            return
        for pooled in used_instances.held_by(item):
            if pooled.instance is instance:
                use = self.use(pooled, item)
                self._uses.remove(use)
                self._stopped.append((use, _collect(use), instance.lifecycle.run.output))

    def _finish_stopped(self) -> list[str]:
        """Complete the data of the instances that the test has stopped, and return their keys."""
        stopped, self._stopped = self._stopped, []
        self._collected += [_with_output(*each) for each in stopped]
        return [use.key for use, _, _ in stopped]

    def _take_collected(self) -> str:
        collected, self._collected = self._collected, []
        return json.dumps(collected)

    # -- hooks

    @pytest.hookimpl(trylast=True)
    def pytest_flux_add_evidence(self, phase: Phase, evidence: Evidence) -> None:
        """Add data about a test, and about instances that have ended, to the test's reports."""
        item, used = phase.item, self._finish_stopped()
        if (phase.when, phase.outcome) != ("setup", "skipped"):
            used += [
                self.use(pooled, item).key for pooled in used_instances.held_by(item) if pooled.instance.is_running
            ]
        if phase.when == "teardown":
            for use in self._uses:
                if use.key in used:
                    use.note_time()
        times = {"started": state_of(self._config).started, "ended": time.time()}
        evidence.attach("flux_test", {**times, "instances": used, "is_subtest": phase.is_subtest})
        if self._collected:
            evidence.attach("flux_instances", self._take_collected())
        if phase.failed:
            link = f"{self._path}#test={quote(item.nodeid, safe='')}"
            evidence.attach("flux_stories", *evidence.titles_at(Position.JOBS))
            evidence.add_section(Position.FILES, "flux: report", link)
            self._link_html(evidence, link)

    def _link_html(self, evidence: Evidence, link: str) -> None:
        path = getattr(self._config.option, "htmlpath", None)
        if path and any(map(self._config.pluginmanager.hasplugin, ("html", "pytest_html.plugin"))):
            from pytest_html import extras

            place = os.path.dirname(os.path.abspath(os.path.expandvars(os.path.expanduser(path))))
            relative = os.path.relpath(self._path, place)
            link = quote(relative) + link[len(self._path) :]
            evidence.attach("extras", extras.url(link, name="Flux report"))

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_logreport(self, report: Any) -> None:  # noqa: ANN401 - with attributes of ours
        """Collect the data in a report. In the controller, this includes the reports of workers."""
        if self._is_worker:
            return
        for collected in getattr(report, "flux_instances", ()):
            self._add(collected)
        now = time.time()
        test = self._tests.setdefault(
            report.nodeid,
            {"id": report.nodeid, "outcome": "passed", "text": "", "started": now, "ended": now, "instances": []},
        )
        # A report has no data about its test if a worker crashed, or if an instance ended with an error after the
        # test.
        [known] = getattr(report, "flux_test", [None])
        if known is not None:
            test["started"] = min(test["started"], known["started"])
            test["ended"] = known["ended"]
            test["instances"] = list(dict.fromkeys([*test["instances"], *known["instances"]]))
        if report.failed and report.when == "call":
            test["outcome"] = "failed"
        elif report.failed and test["outcome"] != "failed":
            test["outcome"] = "error"
        elif report.skipped and test["outcome"] == "passed" and not (known and known["is_subtest"]):
            test["outcome"] = "skipped"
        if report.failed:
            test["text"] += _text(report)
        if found := summary.findings_of(report):
            test["findings"] = findings_text.lines(found)

    def _add(self, collected: str) -> None:
        for instance in json.loads(collected):
            key = instance.pop("key")
            self._instances[key] = _merge(self._instances[key], instance) if key in self._instances else instance

    @pytest.hookimpl(trylast=True)
    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Collect running instances. Then write the page or, in a worker, pass the data to the controller."""
        self._finish_stopped()
        pool = run.pool_if_any(self._config)
        if pool is not None:
            for pooled in filter(None, [*pool.everything(), pool.enclosing]):
                self.pytest_flux_before_stop(pooled)
        if self._is_worker:
            if (output := pytest_private.worker_output(self._config)) is not None:
                output["flux_instances"] = self._take_collected()
            return
        self._add(self._take_collected())
        try:
            self._write()
        except OSError as error:
            # Report the error in the summary: an exception here would replace the summary of the tests.
            self._problem = f"--flux-report={self._path}: not written: {error.strerror}"
            if not pytest_private.exit_status(session):
                pytest_private.set_exit_status(session, pytest.ExitCode.USAGE_ERROR)

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:  # noqa: ANN401 - of pytest-xdist
        """Add the data that a worker has collected after its last report."""
        self._add((pytest_private.worker_output(node) or {}).get("flux_instances", "[]"))

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        """Print the path of the page."""
        if self._problem:
            terminalreporter.write_sep("-", self._problem, red=True)
        elif os.path.exists(self._path):
            terminalreporter.write_sep("-", f"flux report: file://{quote(self._path)}")

    # -- the page

    def _write(self) -> None:
        """Write the page. Raises OSError."""
        numbers = {key: number for number, key in enumerate(self._instances)}
        tests = [
            test
            for test in self._tests.values()
            if test["instances"] or "findings" in test or test["outcome"] in ("failed", "error")
        ]
        for test in tests:
            test["seconds"] = test["ended"] - test["started"]
            # Skip instances whose worker crashed: they are unknown here.
            test["instances"] = [numbers[key] for key in test["instances"] if key in numbers]
        arguments = shlex.join(["pytest", *map(str, self._config.invocation_params.args)])
        data = {
            "title": f"Flux report: {self._config.rootpath.name}",
            "about": f"{collect.moment(self._began)}, pytest-flux {__version__}, {arguments}",
            "others": len(self._tests) - len(tests),
            "tests": tests,
            "instances": list(self._instances.values()),
        }
        os.makedirs(os.path.dirname(self._path), exist_ok=True)
        page.write(self._path, data)


def pytest_flux_sessionstart(config: pytest.Config) -> None:
    """Register a Recorder for this run. Raises UsageError if the path is not usable."""
    given: str = options.value_of(config, "report")
    if not given:
        return
    path = os.path.abspath(os.path.join(config.invocation_params.dir, os.path.expanduser(given)))
    if os.path.isdir(path):
        raise pytest.UsageError(f"--flux-report={given}: is a directory; expected a file name")
    if page.is_other_file(path):
        raise pytest.UsageError(f"--flux-report={given}: {page.NOT_A_REPORT}")
    if not hasattr(config, "workerinput"):
        _check_place(given, os.path.dirname(path))
    activation.register(config, Recorder(config, path))


def _check_place(given: str, directory: str) -> None:
    """Raise UsageError if no file can be created in a directory, which may itself be missing."""
    while not os.path.lexists(directory):
        directory = os.path.dirname(directory)
    if not os.path.isdir(directory):
        raise pytest.UsageError(f"--flux-report={given}: {directory} is not a directory")
    if not os.access(directory, os.W_OK | os.X_OK):
        raise pytest.UsageError(f"--flux-report={given}: {directory} is not writable")


def _text(report: Any) -> str:  # noqa: ANN401 - of pytest
    """The text of a failure for the page: the traceback, faults and jobs. The page shows logs separately."""
    parts = [f"{report.when}: {str(report.longreprtext)[:_LONGEST_TEXT]}"]
    told = [(title, text) for title, text in report.sections if title in getattr(report, "flux_stories", ())]
    parts += [f"--- {title} ---\n{text}" for title, text in told]
    return "\n".join(parts)[: 2 * _LONGEST_TEXT] + "\n"


def _collect(use: _Use) -> dict[str, Any]:
    """The data about an instance for the page, without its output."""
    instance = use.instance
    asked: dict[str, Any] = {"size": instance.size, "hosts": [], "overlay": [], "jobs": [], "stories": {}, "log": []}
    dead = instance.lifecycle.run.dead_brokers()
    if not use.is_answering():
        asked["notes"] = ["rank 0 is not running, so jobs, overlay and times are unavailable"]
        about = {"size": str(instance.size)}
    else:
        asked = collect.collect(instance.lifecycle.client, _POOL_TIMEOUT, instance.lifecycle.history.listed)
        use.note_jobs(asked)
        use.note_time()
        asked["jobs"] = list(use.jobs.values())
        # The size is the number of brokers, which is 1 for a whole site. The other facts tell the two apart.
        about = {"engine": facts(instance).replace(f", size {instance.size},", ","), **collect.facts(asked)}
    if dead:
        asked["notes"].append("ended: " + ", ".join(f"rank {rank} (exit code {code})" for rank, code in dead.items()))
    return {
        **asked,
        "jobs": list(use.jobs.values()),
        "stories": use.stories,
        "faults": list(use.faults),
        "key": use.key,
        "name": use.name,
        "what": describe(instance.settings),
        "first": use.first,
        "started": use.started,
        "ended": time.time() if use.now is None else use.now,
        "spans": use.spans,
        "facts": {"settings": describe(instance.settings), **about},
    }


def _with_output(use: _Use, collected: dict[str, Any], output: InstanceLog) -> dict[str, Any]:
    """Add the output of the ranks whose log the instance has not given."""
    have = {line[1] for line in collected["log"]}
    return {**collected, "log": [*collected["log"], *(line for line in _output(use, output) if line[1] not in have)]}


def _merge(*collected: dict[str, Any]) -> dict[str, Any]:
    """Combine what two workers have collected from a shared instance. Where they differ, the later data counts."""
    earlier, later = sorted(collected, key=lambda instance: instance["ended"])
    jobs = {job["number"]: job for job in [*earlier["jobs"], *later["jobs"]]}
    return {
        **later,
        "jobs": list(jobs.values()),
        "stories": {**earlier["stories"], **later["stories"]},
        # Each worker knows only the times of its own tests.
        "spans": {**earlier["spans"], **later["spans"]},
    }


def _output(use: _Use, output: InstanceLog) -> Iterator[list[Any]]:
    """The output of the instance as log lines without times, each with the test that was running."""
    bounds = [*use.marks, (output.position(), "")]
    bounds[0] = (0 if output.path is None else bounds[0][0], bounds[0][1])
    for (start, nodeid), (end, _) in itertools.pairwise(bounds):
        for writer, lines in by_writer(output.text(start, end)).items():
            for line in lines:
                found = _LINE.search(line) if writer != LAUNCHER else None
                if found is None:
                    yield [None, None, LOG_INFO, "", line, nodeid]
                else:
                    name, level, rank, text = found.groups()
                    severity = SEVERITY_NAMES.index(level) if level in SEVERITY_NAMES else LOG_INFO
                    yield [None, int(rank), severity, name, text, nodeid]
