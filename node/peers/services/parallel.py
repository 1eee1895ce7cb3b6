"""Several network calls at the same time: threads without database access, results as they come.

The work must not touch the database. The caller stores the results, in one thread with one connection, so that no
thread leaves a connection open.
"""

import contextvars
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, as_completed
from concurrent.futures import TimeoutError as FutureTimeout

from capabilities.config.numbers import NUMBERS

# Work gets this much longer than its own time limit before it counts as lost.
GRACE_S = 0.5


def run_concurrently[T](
    work: Sequence[Callable[[], T]], timeout_s: float
) -> Iterator[tuple[int, Future[T] | None]]:
    """Do all of `work` in a bounded number of threads; yield the index and the finished future of each as it ends.

    Work that has not ended in time yields None in place of its future. A caller that stops early does not wait: work
    that has not begun is cancelled, and the rest ends by itself.
    """
    if not work:
        return
    pool = ThreadPoolExecutor(min(len(work), NUMBERS.peer_asks_at_once), "asking")
    try:
        futures = {pool.submit(contextvars.copy_context().run, call): i for i, call in enumerate(work)}
        try:
            for future in as_completed(list(futures), timeout=timeout_s + GRACE_S):
                yield futures.pop(future), future
        except FutureTimeout:
            for future, index in futures.items():
                # The caller may have been busy with an earlier result: work that has ended meanwhile counts.
                yield index, future if future.done() else None
    finally:
        pool.shutdown(wait=False, cancel_futures=True)
