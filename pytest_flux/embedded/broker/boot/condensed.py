"""A nested instance of many fake nodes that has only one broker (``exec/condensing.py``).

To its programs, the instance looks as if each node had a broker: it has their number as its size, and rank 0 answers
the requests for all ranks.
"""

from __future__ import annotations

import os

from pytest_flux.embedded.broker.core.attributes import Attributes
from pytest_flux.environment import fake_node
from pytest_flux.protocol.hostlist import decode_hostlist


def describe_condensed(attributes: Attributes) -> None:
    """Set the attributes that the instance would have with a broker on each node. Raises ValueError."""
    hostlist = os.environ.pop(fake_node.CONDENSED_HOSTS)
    size = attributes.condensed_size = len(decode_hostlist(hostlist))
    attributes.set("size", str(size))
    attributes.setdefault("hostlist", hostlist)
    attributes.set("broker.mapping", f"[[0,{size},1,1]]")
