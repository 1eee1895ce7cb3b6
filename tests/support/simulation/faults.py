"""Decides what happens to each message between sites, and to each wake-up in a broker."""

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from random import Random
from typing import Any

# The range of the time that a message takes if nothing delays it.
LATENCY_S = (0.001, 0.005)


@dataclass(frozen=True, kw_only=True)
class Message:
    """`name` is a behavior or a task. A wake-up's receiver is its queue, and its payload the task's arguments."""

    name: str
    sender: str
    receiver: str
    payload: Any
    sent_at_s: float


@dataclass(frozen=True, kw_only=True)
class Fate:
    lose: bool = False
    lose_answer: bool = False
    delay_s: float = 0.0
    delay_answer_s: float = 0.0
    # A second copy arrives so much later.
    repeat_after_s: float | None = None
    # These run in the receiver's process, before and after it handles the message.
    before: Callable[[], object] = lambda: None
    after: Callable[[], object] = lambda: None


@dataclass
class Interception:
    """A fate for the next `times` messages that match. `caught` has those that have met it."""

    matches: Callable[[Message], bool]
    fate: Fate
    times: float
    caught: list[Message] = field(default_factory=list)

    def end(self) -> None:
        self.times = 0


class Faults:
    """`log` has every message that was sent."""

    def __init__(self, random: Random) -> None:
        self.log: list[Message] = []
        self._random = random
        self._interceptions: list[Interception] = []
        self.disturb()

    def disturb(self, *, loss: float = 0.0, repeats: float = 0.0, max_delay_s: float = 0.0) -> None:
        """Lose and repeat these shares of all messages, and delay each at random. Without arguments, stop that."""
        self._loss, self._repeats, self._max_delay_s = loss, repeats, max_delay_s

    def intercept(
        self,
        pattern: str,
        *,
        times: float = math.inf,
        where: Callable[[Message], object] = lambda message: True,
        **fate: Any,
    ) -> Interception:
        """Give a `Fate` to the messages whose name matches a shell pattern."""
        interception = Interception(
            lambda message: fnmatchcase(message.name, pattern) and bool(where(message)), Fate(**fate), times
        )
        self._interceptions.append(interception)
        return interception

    def draw_latency_s(self) -> float:
        return self._random.uniform(*LATENCY_S)

    def choose_fate(self, message: Message) -> Fate:
        self.log.append(message)
        for interception in self._interceptions:
            if len(interception.caught) < interception.times and interception.matches(message):
                interception.caught.append(message)
                return interception.fate
        draw = self._random.random
        return Fate(
            lose=draw() < self._loss / 2,
            lose_answer=draw() < self._loss / 2,
            # Most delays are short.
            delay_s=self._max_delay_s * draw() ** 3,
            delay_answer_s=self._max_delay_s * draw() ** 3,
            repeat_after_s=self._max_delay_s * draw() if draw() < self._repeats else None,
        )
