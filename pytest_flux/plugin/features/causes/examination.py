"""Examine the instances of one run of a test, including those that it stops or kills before its report is made."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING

import pytest

from pytest_flux.findings.codes import NOTICE, OF_CALLS
from pytest_flux.findings.error_chain import chain_of
from pytest_flux.findings.text import is_notice
from pytest_flux.instance import peers
from pytest_flux.plugin.features.causes import failed_calls, remedies, search
from pytest_flux.plugin.features.causes.jobs import mark_retry
from pytest_flux.plugin.features.causes.search import Scene
from pytest_flux.plugin.features.causes.unknown import OF_WAITING_JOBS
from pytest_flux.plugin.instances import used_instances
from pytest_flux.plugin.session import current
from pytest_flux.plugin.session.timeout_pause import paused_timeout
from pytest_flux.plugin.settings import options
from pytest_flux.plugin.verdict import filters
from pytest_flux.plugin.verdict.collection import shows_passed_tests

if TYPE_CHECKING:
    from pytest_flux.findings import Finding
    from pytest_flux.instance.flux_instance import FluxInstance
    from pytest_flux.plugin.verdict.phase import Phase

_ONLY_OF_LAST_RUN = ("no-jobs", "stand-in-unused")
"""A test that starts its instance again may still do what these findings miss."""

_WITHOUT_JOBS = ("no-jobs", "no-job-services", "no-response")
"""An instance has one of these findings unless we have seen a job in it."""

_UNLESS_SAVED = OF_WAITING_JOBS | {"clock-stopped", "clock-held"}
"""A job that waits during a stop may still run in an instance that starts from the saved state."""

_ONCE_PER_RUN = "rejections-not-recorded"
_FIRST_TEST = pytest.StashKey[pytest.Item]()


class Examination:
    """The findings about the instances of ``item``."""

    def __init__(self, item: pytest.Item) -> None:
        self.item = item
        self._of_ended: dict[FluxInstance, list[Finding]] = {}
        self._has_stopped_jobs = False
        # The causes in the instances that an exception has stopped, by the exception's id and class.
        self._of_error: dict[tuple[int, type], list[Finding]] = {}

    def _concerns(self, instance: FluxInstance) -> bool:
        return current.is_before_verdict(self.item.config) and instance in used_instances.instances_of(self.item)

    def before_stop(self, instance: FluxInstance, started: float, error: BaseException | None) -> None:
        """Examine an instance now, as it would have been examined after the test function."""
        if not self._concerns(instance):
            return
        scene, errors = Scene({instance: ""}, started, is_waiting=False), filters.errors_of(self.item)
        if filters.has_a_cause(errors):
            with paused_timeout(self.item.config):
                found = search.find_in_instance(scene._replace(has_passed=True, errors=errors), instance)
            self._has_stopped_jobs |= not any(each.code in _WITHOUT_JOBS for each in found)
        else:
            found = self._find_bypassed([instance], errors)
        self._of_ended.setdefault(instance, []).extend(found)
        if current.could_fail_test(error):
            with paused_timeout(self.item.config):
                self._of_error.setdefault((id(error), type(error)), []).extend(search.find_failed_jobs(instance))

    def before_kill(self, instance: FluxInstance) -> None:
        """Note the filters that will never see the jobs of an instance."""
        if self._concerns(instance):
            notices = search.describe_kill(instance, filters.errors_of(self.item))
            self._of_ended.setdefault(instance, []).extend(notices)

    def after_start(self, instance: FluxInstance) -> None:
        """Drop the findings that a new run of an instance may disprove."""
        # The test has caught the earlier exceptions, and others may get their ids.
        self._of_error = {}
        if earlier := self._of_ended.get(instance):
            self._of_ended[instance] = [each for each in earlier if each.code not in _ONLY_OF_LAST_RUN]
        has_waiting = any(each.code in _UNLESS_SAVED for each in self._ended_findings())
        if has_waiting and 0 < instance.lifecycle.run.highest_jobid() < math.inf:
            for found in self._of_ended.values():
                found[:] = [each for each in found if each.code not in _UNLESS_SAVED]

    def _ended_findings(self) -> list[Finding]:
        return [each for found in list(self._of_ended.values()) for each in found]

    def _find_bypassed(self, instances: Collection[FluxInstance], errors: frozenset[str]) -> list[Finding]:
        if not any(peers.stand_ins_for(instance.lifecycle) for instance in instances):
            return []
        with paused_timeout(self.item.config):
            return list(search.find_bypassed(instances, errors))

    def of_passed_test(self, make_scene: Callable[[], Scene]) -> list[Finding]:
        """The findings that filters can make errors, and a notice for each filter whose evidence is unknown."""
        instances = used_instances.instances_of(self.item)
        if not (instances or self._of_ended):
            return []
        errors = filters.errors_of(self.item)
        if instances and filters.has_a_cause(errors):
            with paused_timeout(self.item.config):
                found = search.find_all(make_scene()._replace(has_passed=True, errors=errors))
        else:
            found = self._find_bypassed(instances, errors)
        has_jobs = self._has_stopped_jobs or sum(each.code in _WITHOUT_JOBS for each in found) < len(instances)
        found += self._ended_findings()
        if has_jobs:
            found = [each for each in found if each.code != "no-jobs"]
        if "retried" in errors:
            # A failure that was retried keeps its own code too, for the filters that name that.
            found += [each for each in map(mark_retry, found) if each.code == "retried"]
        return [each for each in found if each.code != _ONCE_PER_RUN or self._is_first_to_hear()]

    def add_failed_calls(self, phase: Phase) -> None:
        """Read the failed commands and requests of a passed test, if a filter or a report needs them."""
        config = self.item.config
        instances = dict.fromkeys(list(self._of_ended), "instance") | used_instances.instances_of(self.item)
        if instances:
            errors = filters.errors_of(self.item) & OF_CALLS
            if errors or shows_passed_tests(config) or options.value_of(config, "report"):
                failed_calls.add_to_passed_test(phase, instances, errors)

    def _is_first_to_hear(self) -> bool:
        """Tests that filter the code do not count: an error must fail each, and an ignored notice tells nobody."""
        config = self.item.config
        is_filtered = filters.kinds_of(config, self.item)[_ONCE_PER_RUN] != NOTICE
        return is_filtered or config.stash.setdefault(_FIRST_TEST, self.item) is self.item

    def of_ended_instances(self, error: BaseException | None) -> list[Finding]:
        """The findings for a failure's report. Causes may mislead, unless ``error`` has stopped their instance."""
        notices = [each for each in self._ended_findings() if is_notice(each)]
        causes = [
            mark_retry(one) for each in chain_of(error) for one in self._of_error.get((id(each), type(each)), ())
        ]
        found = [each for each in notices if each.code not in ("not-examined", _ONCE_PER_RUN)]
        return found + remedies.advise(causes, Scene({}, 0.0, error=error).job(), is_waiting=False)
