"""Compare the answers of an embedded and a real Flux to one submission."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from pytest_flux.plugin.features.verify.judge import ALLOCATED, REJECTED, Answer
from pytest_flux.plugin.features.verify.site import Site
from pytest_flux.plugin.features.verify.submissions import Submission
from pytest_flux.protocol.changes import SAME_ANSWERS, SIMPLE_GPUS
from pytest_flux.protocol.release import Release, format_release, parse_release
from pytest_flux.protocol.resource_set import ResourceSet
from pytest_flux.protocol.site_model import TABLE

_LONGEST_REQUEST = 2000


class Verdict(NamedTuple):
    """The result for one request. It agrees if there is neither a ``disagreement`` nor a reason in ``unchecked``.

    ``is_compared`` means that two answers were compared, even if they cover only a part of the request.
    """

    disagreement: str = ""
    unchecked: str = ""
    is_compared: bool = False


class Comparison(NamedTuple):
    """The rules of a run. ``name`` stands for the real Flux, and ``missing_plugins`` are those of its commands.

    With ``allows_drift``, other defaults and other nodes matter to a job only if they keep it from running.
    """

    name: str
    allows_drift: bool
    missing_plugins: Sequence[str]

    def verdict(self, submission: Submission, site: Site, ours: Answer, theirs: Answer, release: Release) -> Verdict:
        """Compare two answers. ``site`` is the one that the real Flux, of this ``release``, has modelled."""
        if reason := _why_incomparable(submission, site, ours, theirs):
            return Verdict(unchecked=reason)
        if self._essence(ours) == self._essence(theirs):
            parts = "; ".join(self._unchecked_parts(submission, site, theirs))
            return Verdict(unchecked=parts and f"{parts}; the rest of the request agrees", is_compared=True)
        if not SAME_ANSWERS.is_in(release) and (reason := _harmless_difference(site, ours, theirs)):
            return Verdict(unchecked=f"{self.name} {reason} than {SAME_ANSWERS.since}", is_compared=True)
        request = json.dumps(submission.without("environment", "files", "shell"))
        request = request if len(request) <= _LONGEST_REQUEST else f"{request[:_LONGEST_REQUEST]} ..."
        lines = [f"request: {request}", f"embedded broker: {ours}", f"{self.name}: {theirs}"]
        imitated = submission.site.version
        if parse_release(imitated)[:2] != release[:2]:
            lines.append(
                f"the embedded broker imitates flux-core {imitated}; if your site has the installed release, "
                f'set {TABLE}.flux-version = "{format_release(release)}"'
            )
        return Verdict("\n".join(f"  {line}" for line in lines), is_compared=True)

    def _essence(self, answer: Answer) -> object:
        return (
            answer.outcome == ALLOCATED if self.allows_drift else (answer.outcome, answer.defaults, answer.resources)
        )

    def _unchecked_parts(self, submission: Submission, site: Site, theirs: Answer) -> Iterator[str]:
        """Yield the reasons why the site may treat a request differently than a private instance has."""
        for name in submission.leniencies:
            yield f'relies on the known difference "{name}"'
        if theirs.outcome == REJECTED:
            return
        if site.has_banks or submission.site.has_banks or "bank" in submission.system:
            yield "the bank, which needs flux-accounting and its database"
        if plugins := [*self.missing_plugins, *site.plugins]:
            yield f"the site's own validators or plugins were not consulted: {', '.join(plugins)}"


def _harmless_difference(site: Site, ours: Answer, theirs: Answer) -> str:
    """How an older Flux differs, if the job fares the same in the end; otherwise ''."""
    if ours.allocation is None and theirs.allocation is None and ours.outcome != theirs.outcome:
        return "refuses the job at another stage"
    if site.match_policy and ours.defaults == theirs.defaults and _amounts(ours) == _amounts(theirs):
        return "may have a Fluxion that chooses other nodes and cores"
    return ""


def _amounts(answer: Answer) -> tuple[int, int]:
    nodes = [] if answer.allocation is None else list(answer.allocation.nodes.values())
    return sum(node.cores.bit_count() for node in nodes), sum(node.gpus.bit_count() for node in nodes)


def _why_incomparable(submission: Submission, site: Site, ours: Answer, theirs: Answer) -> str:
    """Why the answers of the idle instances say nothing about the answer that the test got; '' if they do."""
    if submission.error and ours.outcome != REJECTED:
        return f"rejected because of a bank or the state of the instance: {submission.error}"
    if not submission.error and ours.outcome == REJECTED:
        return f"accepted only because the test has changed modules or plugins: {ours.reason}"
    if ours.reason.endswith("(pedantic mode)") and theirs.outcome != ours.outcome:
        return f"rejected as not portable: {ours.reason}"
    if theirs.lacks_gpus:
        return f"a request for GPUs, which sched-simple has only since flux-core {SIMPLE_GPUS.since}"
    if submission.parents and submission.constrains("hostlist") and site.hostlist != submission.site.hostlist:
        return "a constraint on hosts, inside a job that gets other hosts at the site"
    if submission.constrains("ranks"):
        resources = ResourceSet.decode(site.resources)
        if max(resources, default=0) >= len(resources):
            return "a constraint on ranks, at a site that excludes nodes"
    return ""
