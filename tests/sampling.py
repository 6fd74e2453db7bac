"""With ``SAMPLE_SEED`` set, as in ``.ci/run release``, the longest tables run only in part."""

import os
import random

VARIABLE = "SAMPLE_SEED"


def sample(rows, one_in):
    """All rows, or a share of them that depends only on the seed."""
    seed = os.environ.get(VARIABLE)
    return random.Random(seed).sample(rows, max(1, len(rows) // one_in)) if seed else rows
