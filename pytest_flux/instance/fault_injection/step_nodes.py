"""Find a node of a step among the nodes of the outermost instance.

Each nested instance numbers its nodes from 0, and host names do not help, because brokers may share a host.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from pytest_flux.client.nodes import rank_at
from pytest_flux.client.own_requests import own_requests
from pytest_flux.instance.fault_injection.base import FINISHED, TooLate
from pytest_flux.instance.history.sources import has_exited
from pytest_flux.protocol.idset import decode_idset
from pytest_flux.protocol.taskmap import decode_taskmap

if TYPE_CHECKING:
    from pytest_flux.instance.job import Job


@own_requests()
def rank_of_step(step: Job, index: int | None) -> int:
    """The outermost rank of the step's node with this index. Raises ValueError and TooLate.

    By default, this is the last node that the jobs around the step can lose, or else the last node.
    """
    try:
        ranks = step.ranks
        if index is not None:
            ranks = [rank_at(ranks, index)]
        expendable, job = ranks, step
        while job._enclosing is not None:
            outer, critical = _outer_ranks(job, ranks)
            ranks = list(outer.values())
            expendable = [outer[rank] for rank in expendable if outer[rank] not in critical]
            job = cast("Job", job._enclosing)
    except OSError as error:
        if has_exited(error):
            raise TooLate(FINISHED) from None
        raise
    return max(expendable or ranks)


def _outer_ranks(step: Job, ranks: list[int]) -> tuple[dict[int, int], set[int]]:
    """Translate ranks of a step's instance to the enclosing one. Also return the outer ranks that it cannot lose."""
    assert step._enclosing is not None
    instance, nodes = step._source.connect(), step._enclosing.ranks
    # A job may run several brokers on each node.
    mapping = decode_taskmap(instance.getattr("broker.mapping"))
    critical = decode_idset(instance.getattr("broker.critical-ranks"))
    return {rank: nodes[mapping.node_of(rank)] for rank in ranks}, {nodes[mapping.node_of(rank)] for rank in critical}
