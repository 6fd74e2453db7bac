"""Compare the answers of an embedded and a real Flux to the recorded submissions."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from pytest_flux.protocol.resource_set import ResourceSet
from pytest_flux.verify.judge import ALLOCATED, REJECTED, Answer, Judge, UnsupportedSite
from pytest_flux.verify.site import Site
from pytest_flux.verify.submissions import Submission

_LONGEST_REQUEST = 2000


class Verdict(NamedTuple):
    """The result for one request. It agrees if there is neither a ``disagreement`` nor a reason in ``unchecked``.

    ``is_compared`` means that two answers were compared, even if they cover only a part of the request.
    ``allocation`` is what the job would get at the actual site.
    """

    disagreement: str = ""
    unchecked: str = ""
    is_compared: bool = False
    allocation: ResourceSet | None = None


class Verifier:
    """Judges each distinct request once. ``name`` stands for the judge ``real`` in messages.

    With ``actual``, that judge models this site instead of the one that the test has configured.
    """

    def __init__(self, embedded: Judge, real: Judge, name: str, actual: Site | None) -> None:
        self.name, self.actual = name, actual
        self._embedded, self._real = embedded, real
        self._loaded: tuple[Site, Site, bool] | None = None
        self._verdicts: dict[str, dict[str, Verdict]] = {}
        self._allocations: dict[tuple[object, ...], ResourceSet | None] = {}

    def close(self) -> None:
        """Kill both instances. The next request starts them again."""
        self._loaded = None
        self._real.close()
        self._embedded.close()

    def verify(self, lines: Iterable[str]) -> Iterator[tuple[str, Verdict]]:
        """Yield the job and the verdict for each line of a submission log. Raises InstanceError or OSError."""
        by_depth: dict[int, list[Submission]] = {}
        for line in lines:
            try:
                each = Submission(line)
            except (ValueError, LookupError, TypeError):
                yield "", Verdict(unchecked="the request contains no readable jobspec")
            else:
                by_depth.setdefault(len(each.parents), []).append(each)
        # Enclosing jobs come first, because their allocations are the sites of the others.
        for depth in sorted(by_depth):
            by_site: dict[str, list[Submission]] = {}
            for each in by_depth[depth]:
                by_site.setdefault(json.dumps([each.site, self._real_site(each)]), []).append(each)
            for site, submissions in by_site.items():
                yield from self._look_up(submissions, self._verdicts.setdefault(site, {}))

    def _look_up(self, submissions: list[Submission], known: dict[str, Verdict]) -> Iterator[tuple[str, Verdict]]:
        keys = {each: each.key() for each in submissions}
        if new := {key: each for each, key in keys.items() if key not in known}:
            known.update(zip(new, self._judge(list(new.values())), strict=True))
        for each, key in keys.items():
            self._allocations[each.address] = known[key].allocation
            yield each.title, known[key]

    def _real_site(self, submission: Submission) -> Site | None:
        """The site that the real Flux models for a submission; None if the enclosing job got no resources there."""
        if self.actual is None or not submission.parents:
            return self.actual or submission.site
        allocation = self._allocations.get(submission.address[:-1])
        if allocation is None:
            return None
        # A nested instance inherits the scheduler, but not its configuration.
        policy = self.actual.match_policy and (submission.site.match_policy or "first")
        return submission.site._replace(
            resources=allocation.encode(), hostlist=allocation.nodelist, match_policy=policy
        )

    def _judge(self, submissions: Sequence[Submission]) -> list[Verdict]:
        """Judge the submissions to one site."""
        model, site = submissions[0].site, self._real_site(submissions[0])
        if site is None:
            return [Verdict(unchecked="the enclosing job has no allocation at the site")] * len(submissions)
        if model.resources is None:
            return [Verdict(unchecked="the test has removed or replaced the scheduler")] * len(submissions)
        try:
            self._load(model, site, needs_hosts=any(each.constrains("hostlist") for each in submissions))
        except UnsupportedSite as error:
            return [Verdict(unchecked=f"{self.name} cannot model the site: {error}")] * len(submissions)
        real = self._real.answer(submissions, as_guest=site is self.actual)
        answers = zip(submissions, self._embedded.answer(submissions), real, strict=True)
        return [self._compare(each, site, ours, theirs) for each, ours, theirs in answers]

    def _load(self, model: Site, site: Site, *, needs_hosts: bool) -> None:
        # Always reload both judges, because Fluxion's choice of nodes depends on the earlier jobs.
        if self._loaded not in ((model, site, True), (model, site, needs_hosts)):
            self._loaded = None
            self._real.load(site, needs_hosts=needs_hosts)
            self._embedded.load(model, needs_hosts=needs_hosts)
            self._loaded = model, site, needs_hosts

    def _compare(self, submission: Submission, site: Site, ours: Answer, theirs: Answer) -> Verdict:
        if reason := _why_incomparable(submission, site, ours, theirs):
            return Verdict(unchecked=reason)
        if self.actual is not None:
            # Other defaults and other nodes are drift. They matter to a job only if they keep it from running.
            agree = (ours.outcome == ALLOCATED) == (theirs.outcome == ALLOCATED)
        else:
            agree = (ours.outcome, ours.defaults, ours.resources) == (
                theirs.outcome,
                theirs.defaults,
                theirs.resources,
            )
        if agree:
            part = _unchecked_part(submission, site)
            unchecked = f"{part}; the rest of the request agrees" if part and theirs.outcome != REJECTED else ""
            return Verdict(
                unchecked=unchecked, is_compared=True, allocation=theirs.allocation if self.actual else None
            )
        request = json.dumps(submission.without("environment", "files", "shell"))
        request = request if len(request) <= _LONGEST_REQUEST else f"{request[:_LONGEST_REQUEST]} ..."
        return Verdict(f"  request: {request}\n  embedded broker: {ours}\n  {self.name}: {theirs}", is_compared=True)


def _why_incomparable(submission: Submission, site: Site, ours: Answer, theirs: Answer) -> str:
    """Why the answers of the idle instances say nothing about the answer that the test got; '' if they do."""
    if submission.error and ours.outcome != REJECTED:
        return f"rejected because of a bank or the state of the instance: {submission.error}"
    if not submission.error and ours.outcome == REJECTED:
        return f"accepted only because the test has changed modules or plugins: {ours.reason}"
    if ours.reason.endswith("(pedantic mode)") and theirs.outcome != ours.outcome:
        return f"rejected as not portable: {ours.reason}"
    if submission.parents and submission.constrains("hostlist") and site.hostlist != submission.site.hostlist:
        return "a constraint on hosts, inside a job that gets other hosts at the site"
    if submission.constrains("ranks"):
        resources = ResourceSet.decode(site.resources)
        if max(resources, default=0) >= len(resources):
            return "a constraint on ranks, at a site that excludes nodes"
    return ""


def _unchecked_part(submission: Submission, site: Site) -> str:
    """What else could make the site reject a job that a private instance has accepted; '' if nothing."""
    if site.has_banks or submission.site.has_banks or "bank" in submission.system:
        return "the bank, which needs flux-accounting and its database"
    return "the site's own validators or frobnicators" if site.has_plugins else ""
