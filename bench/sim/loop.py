"""Simulated time: events in order, those of one moment in the order in which they were asked for."""

import heapq
from collections.abc import Callable
from typing import Any

Event = tuple[float, int, Callable[..., None], tuple[Any, ...]]


class Loop:
    """A clock that jumps from event to event. The same events give the same run."""

    def __init__(self) -> None:
        self.now = 0.0
        self.count = 0
        self._heap: list[Event] = []

    def at(self, moment: float, what: Callable[..., None], *arguments: Any) -> None:
        """Call `what` at a moment; one that has passed is now."""
        self.count += 1
        heapq.heappush(self._heap, (max(moment, self.now), self.count, what, arguments))

    def after(self, seconds: float, what: Callable[..., None], *arguments: Any) -> None:
        """Call `what` in so many seconds."""
        self.at(self.now + seconds, what, *arguments)

    def run(self, until: float, stop: Callable[[], bool] | None = None) -> bool:
        """Let time pass; True when `stop` said so before the end."""
        heap = self._heap
        while heap and heap[0][0] <= until:
            self.now, _, what, arguments = heapq.heappop(heap)
            what(*arguments)
            if stop is not None and stop():
                return True
        self.now = max(self.now, until)
        return False
