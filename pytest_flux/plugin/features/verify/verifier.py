"""Put the recorded submissions to an embedded and a real Flux."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import NamedTuple

from pytest_flux.plugin.features.verify.judge import Answer, Judge, UnsupportedSite
from pytest_flux.plugin.features.verify.plugins import SubmissionPlugins, runs_own_plugins
from pytest_flux.plugin.features.verify.site import Site
from pytest_flux.plugin.features.verify.submissions import Recording, Submission
from pytest_flux.plugin.features.verify.time_limits import TimeLimits, limits_of, time_left, within
from pytest_flux.plugin.features.verify.verdict import Comparison, Verdict
from pytest_flux.protocol.resource_set import ResourceSet

_Address = tuple[object, ...]
_Answers = tuple[Answer, Answer] | str
"""The answers of the embedded and the real judge, or the reason why there are none."""


class _Allocation(NamedTuple):
    """What a job would get at the site."""

    resources: ResourceSet | None = None
    limits: TimeLimits = TimeLimits()


class Verifier:
    """Judges each distinct request once. ``name`` stands for the judge ``real`` in messages.

    With ``actual``, that judge models this site instead of the one that the test has configured.
    """

    def __init__(
        self, embedded: Judge, real: Judge, name: str, actual: Site | None, plugins: SubmissionPlugins
    ) -> None:
        self.name, self.actual = name, actual
        self._embedded, self._real, self._plugins = embedded, real, plugins
        self._comparison = Comparison(name, actual is not None, plugins.missing)
        self._loaded: tuple[Site, Site, bool] | None = None
        self._answers: dict[str, dict[str, _Answers]] = {}
        self._allocations: dict[_Address, _Allocation] = {}

    def close(self) -> None:
        """Kill both instances. The next request starts them again."""
        self._loaded = None
        self._real.close()
        self._embedded.close()

    def verify(self, recording: Recording) -> Iterator[tuple[str, Verdict]]:
        """Yield the job and the verdict for each submission. Raises InstanceError or OSError."""
        groups: dict[tuple[str, _Address], list[Submission]] = {}
        for text, lines in recording.items():
            model = Site(**json.loads(text))
            for line in lines:
                try:
                    each = Submission(line, model)
                except ValueError, LookupError, TypeError:
                    yield "", Verdict(unchecked="the request contains no readable jobspec")
                else:
                    groups.setdefault((text, each.address[:-1]), []).append(each)
        # Enclosing jobs come first, because their allocations are the sites of the others.
        for group in sorted(groups.values(), key=lambda group: len(group[0].parents)):
            yield from self._verify_group(group)

    def _verify_group(self, submissions: list[Submission]) -> Iterator[tuple[str, Verdict]]:
        """Verify submissions that were made to one instance, with one configuration."""
        enclosing = self._allocations.get(submissions[0].address[:-1], _Allocation())
        site = self._real_site(submissions[0], enclosing.resources)
        if site is None:
            verdict = Verdict(unchecked="the enclosing job has no allocation at the site")
            yield from ((each.title, verdict) for each in submissions)
            return
        for each, answers in self._look_up(submissions, site):
            if isinstance(answers, str):
                yield each.title, Verdict(unchecked=answers)
                continue
            left = time_left(each, enclosing.limits)
            ours, theirs = within(left, each, *answers) if each.parents else answers
            verdict = self._comparison.verdict(each, site, ours, theirs, self._real.release)
            resources = theirs.allocation if verdict.is_compared else None
            self._allocations[each.address] = _Allocation(resources, limits_of(each, ours, theirs, left))
            yield each.title, verdict

    def _real_site(self, submission: Submission, allocation: ResourceSet | None) -> Site | None:
        """The site that the real Flux models for a submission; None if the enclosing job got no resources there."""
        if self.actual is None or not submission.parents:
            return self.actual or submission.site
        if allocation is None:
            return None
        # A nested instance inherits the scheduler, but not its configuration.
        policy = self.actual.match_policy and (submission.site.match_policy or "first")
        return submission.site._replace(
            resources=allocation.encode(), hostlist=allocation.nodelist, match_policy=policy
        )

    def _look_up(self, submissions: list[Submission], site: Site) -> Iterator[tuple[Submission, _Answers]]:
        """Yield each submission as soon as its answers are known."""
        model = submissions[0].site
        known = self._answers.setdefault(json.dumps([model, site]), {})
        # flux-core's validator also calls the submission plugins.
        is_exact = bool(self._plugins.installed) or runs_own_plugins(model) or runs_own_plugins(site)
        keys = {each: each.key(is_exact=is_exact) for each in submissions}
        new = self._judge(list({key: each for each, key in keys.items() if key not in known}.values()), site)
        for each, key in keys.items():
            if key not in known:
                known[key] = next(new)
            yield each, known[key]

    def _judge(self, submissions: list[Submission], site: Site) -> Iterator[_Answers]:
        model = submissions[0].site
        if model.resources is None:
            yield from ["the test has removed or replaced the scheduler"] * len(submissions)
            return
        try:
            self._load(model, site, needs_hosts=any(each.constrains("hostlist") for each in submissions))
        except UnsupportedSite as error:
            yield from [str(error)] * len(submissions)
        else:
            real = self._real.answer(submissions, as_guest=site is self.actual)
            yield from zip(self._embedded.answer(submissions), real, strict=True)

    def _load(self, model: Site, site: Site, *, needs_hosts: bool) -> None:
        # Always reload both judges, because Fluxion's choice of nodes depends on the earlier jobs.
        if self._loaded not in ((model, site, True), (model, site, needs_hosts)):
            self._loaded = None
            for name, judge, modelled in (
                (self.name, self._real, site),
                ("the embedded broker", self._embedded, model),
            ):
                try:
                    judge.load(modelled, needs_hosts=needs_hosts)
                except UnsupportedSite as error:
                    raise UnsupportedSite(f"{name} cannot model the site: {error}") from None
            self._loaded = model, site, needs_hosts
