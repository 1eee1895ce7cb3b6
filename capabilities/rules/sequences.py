"""Compares sequences."""

from collections.abc import Hashable, Sequence


def count_common_prefix(*sequences: Sequence[Hashable]) -> int:
    """Return the number of items with which all the sequences begin."""
    for position, items in enumerate(zip(*sequences, strict=False)):
        if len(set(items)) > 1:
            return position
    return min(map(len, sequences), default=0)
