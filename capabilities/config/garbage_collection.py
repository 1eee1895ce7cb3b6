"""Settings of Python's garbage collector for the time when a process loads its code, and for afterwards."""

import gc
from collections.abc import Iterator
from contextlib import contextmanager

# Thresholds of the collector: the number of new objects before it runs, and how rarely it checks older ones. With
# Python's default of 700, a busy process spends up to a quarter of its time there. These values cost a few MB.
GC_THRESHOLDS = (10_000, 10, 10)


def freeze_loaded_objects() -> None:
    """Exclude all existing objects from garbage collection for good, and switch it on for all later ones."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)
    gc.enable()


@contextmanager
def pause_gc_while_loading() -> Iterator[None]:
    """Switch the garbage collector off inside the block, and then exclude all loaded objects from it for good."""
    gc.disable()
    try:
        yield
    finally:
        freeze_loaded_objects()
