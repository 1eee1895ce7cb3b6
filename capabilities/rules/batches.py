"""Cuts a stream of items into lists, as `itertools.batched` does from Python 3.12 on."""

from collections.abc import Iterable, Iterator
from itertools import islice


def split_into_batches[Item](items: Iterable[Item], size: int) -> Iterator[list[Item]]:
    """Yield lists of `size` items; the last may have fewer."""
    rest = iter(items)
    while batch := list(islice(rest, size)):
        yield batch
