"""Time limits that count only while this host gets processor time.

On a busy machine answers may have arrived but wait to be read. A host that takes this for silence closes good
connections and dials them again, which needs even more processor time.
"""

import math
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

import trio

STEP_S: Final = 0.25
LATE_S: Final = 0.05
# Between a question and its answer the loop takes at least this many turns, each as late as this task's.
TURNS: Final = 5
LONGEST: Final = 10.0


class LoadAwareTimeouts:
    """Extends time limits by the time in which this host did not run, which `run` measures."""

    def __init__(self) -> None:
        # The latest deadline of each scope.
        self._waiting: dict[trio.CancelScope, float] = {}
        self._late_at = -math.inf

    @contextmanager
    def move_on_after(self, seconds: float) -> Iterator[trio.CancelScope]:
        """Cancel the block after this many seconds of the host's own time, or `LONGEST` times as many in all."""
        with trio.move_on_after(seconds) as scope:
            self._waiting[scope] = trio.current_time() + LONGEST * seconds
            try:
                yield scope
            finally:
                del self._waiting[scope]

    @contextmanager
    def fail_after(self, seconds: float) -> Iterator[trio.CancelScope]:
        """Do the same as `move_on_after`, and raise TooSlowError after a cancellation."""
        with self.move_on_after(seconds) as scope:
            yield scope
        if scope.cancelled_caught:
            raise trio.TooSlowError

    def was_late_within(self, seconds: float = STEP_S) -> bool:
        """Say whether this host was too busy in the last seconds: then the silence of a peer proves nothing."""
        return trio.current_time() - self._late_at < seconds

    async def run(self) -> None:
        """Measure, for ever, how late this task gets its turn: the others wait as long."""
        while True:
            due = trio.current_time() + STEP_S
            await trio.sleep_until(due)
            late_s = trio.current_time() - due
            if late_s > LATE_S:
                self._late_at = trio.current_time()
            for scope, last in self._waiting.items():
                scope.deadline = min(last, scope.deadline + min(STEP_S + late_s, TURNS * late_s))
