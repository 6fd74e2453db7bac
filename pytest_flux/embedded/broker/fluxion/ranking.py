"""Pick the best-scored candidates, breaking ties as Fluxion does.

Under the match policies ``low`` and ``high``, core 0 has the same score on every node. Fluxion sorts its candidates
with ``std::sort``, which is not stable, so the node that a job gets depends on the sorting algorithm. With GCC's
standard library, that is a quicksort (median of three, Hoare partition) down to runs of 16 items, followed by a
stable sort. We do the same, but skip the partitions that cannot reach the first ``count`` places.
"""

from __future__ import annotations

_RUN = 16
_INDEX_BITS = 28
_INDEX = (1 << _INDEX_BITS) - 1


def best(scores: list[int], count: int) -> list[int]:
    """Return the indexes of the ``count`` lowest scores."""
    # An item is a score with its index in the low bits. A million integers are much cheaper than a million pairs.
    items = [score << _INDEX_BITS | index for index, score in enumerate(scores)]
    end, ranges = len(items), [(0, len(items))]
    while ranges:
        first, last = ranges.pop()
        if first >= count:
            end = min(end, first)
        elif last - first > _RUN and last > count:
            cut = _partition(items, first, last)
            ranges += [(first, cut), (cut, last)]
    return [item & _INDEX for item in sorted(items[:end], key=lambda item: item >> _INDEX_BITS)[:count]]


def _partition(items: list[int], first: int, last: int) -> int:
    """Move low scores before the returned index, and high scores from it on."""
    left, middle, right = first + 1, (first + last) // 2, last - 1
    a, b, c = (items[place] >> _INDEX_BITS for place in (left, middle, right))
    # Among equal scores, these comparisons choose the same pivot as GCC.
    if a < b < c:
        median = middle
    elif a < b:
        median = right if a < c else left
    elif a < c:
        median = left
    else:
        median = right if b < c else middle
    items[first], items[median] = items[median], items[first]
    # The least and the greatest item that has the pivot's score.
    least, greatest = items[first] & ~_INDEX, items[first] | _INDEX
    while True:
        while items[left] < least:
            left += 1
        while greatest < items[right]:
            right -= 1
        if left >= right:
            return left
        items[left], items[right] = items[right], items[left]
        left, right = left + 1, right - 1
