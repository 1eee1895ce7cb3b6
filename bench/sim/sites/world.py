"""Sites and their nodes, the clock, and the way of a message."""

import math
import random
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from enum import Enum, auto
from typing import TYPE_CHECKING
from uuid import UUID

from bench.sim.links import WORLD
from bench.sim.loop import Loop
from capabilities.config.numbers import NUMBERS
from deployments.engine.plan import StepPlan
from deployments.engine.subjects import Instance, MachineFacts

if TYPE_CHECKING:
    from bench.sim.sites.deployment import Deployment

BEGIN = datetime(2030, 1, 1, tzinfo=UTC)


@dataclass(eq=False)
class Node:
    """One machine. `executions` are what really runs on it: the deployment of each instance's key."""

    id: UUID
    name: str
    site: Site = field(repr=False)
    on: bool = True
    cut: bool = False  # from its own site
    drained: bool = False
    notice: bool = False  # its owners want it back soon
    reclaimed: bool = False
    lost_at: datetime | None = None
    silent_since: float | None = None
    executions: dict[str, Deployment] = field(default_factory=dict, repr=False)

    @property
    def works(self) -> bool:
        """Whether its worker runs, and reaches the database."""
        return self.on and not self.cut and self.site.up

    def seen_by(self, site: Site) -> MachineFacts:
        """Return what a site knows of it."""
        if site is not self.site:
            return MachineFacts(id=self.id, name=self.name, site=self.site.name)
        return MachineFacts(
            id=self.id, name=self.name, lost_at=self.lost_at, reclaimed=self.reclaimed, draining=self.drained
        )


@dataclass(eq=False)
class Site:
    """Its first node is the host."""

    name: str
    crashed: bool = False  # its processes are away, and its containers run on
    cut: bool = False  # from all other sites
    suspended: bool = False  # its processes and its containers stand still
    starts: int = 0
    downtimes: list[tuple[float, float]] = field(default_factory=list, repr=False)
    down_since: float = 0.0
    nodes: list[Node] = field(default_factory=list, repr=False)
    deployments: dict[str, Deployment] = field(default_factory=dict, repr=False)

    @property
    def up(self) -> bool:
        """Whether its processes run."""
        return not (self.crashed or self.suspended) and (not self.nodes or self.nodes[0].on)

    @property
    def reachable(self) -> bool:
        """Whether it sends and gets messages."""
        return self.up and not self.cut

    def measure_downtime_s(self, since: datetime) -> float:
        """Return for how long it was down after a moment."""
        return sum(max(0.0, end - max(start, seconds(since))) for start, end in self.downtimes)


@dataclass(frozen=True, slots=True)
class Weather:
    """The chances that a message is lost, that it is late by up to its whole lifetime, and that it comes twice."""

    lost: float = 0.0
    late: float = 0.0
    repeated: float = 0.0


class Flaw(Enum):
    """What is wrong with an allocation, wherever it runs."""

    NO_IMAGE = auto()  # it can be neither prepared nor started
    CRASHES = auto()  # it ends soon after each start
    NEVER_HEALTHY = auto()
    TOO_LARGE = auto()  # no node bids for it


class World:
    """All sites. A subclass says who bids, and watches what happens."""

    up_s = 0.0  # what an instance takes from its start until it is up, or has completed if others await that

    def __init__(self, chance: random.Random) -> None:
        self.chance, self.loop, self.weather = chance, Loop(), Weather()
        self.sites: dict[str, Site] = {}
        self.nodes: dict[UUID, Node] = {}
        self.flaws: dict[str, Flaw] = {}  # by the hash of an allocation

    @property
    def now(self) -> datetime:
        """The simulated time."""
        return BEGIN + timedelta(seconds=self.loop.now)

    def add_site(self, name: str, nodes: int) -> Site:
        """Return a new site with so many nodes."""
        site = self.sites[name] = Site(name)
        for number in range(nodes):
            node = Node(UUID(int=len(self.nodes)), f"{name}-{number}", site)
            self.nodes[node.id] = node
            site.nodes.append(node)
        return site

    def bids(
        self,
        deployment: Deployment,
        names: Sequence[str],
        homes: Mapping[str, MachineFacts],
        without: Collection[str],
    ) -> tuple[float, Mapping[str, Node]]:
        """Return how long a round for these allocations takes, and the winner of each ensemble node, or none at all.

        An ensemble node in `homes` stays there. The sites and nodes whose names are in `without` are not asked.
        """
        raise NotImplementedError

    def keeps_bid(self, deployment: str, node: Node, names: Sequence[str]) -> bool:
        """Say whether a node gives room to these allocations of a deployment now."""
        raise NotImplementedError

    def blocked_by(self, deployment: Deployment, instance: Instance) -> tuple[str, ...]:
        """Return the allocations whose outdated instances hold what a new one needs of its node."""
        return ()

    def stepped(self, deployment: Deployment, plan: StepPlan) -> None:
        """Note a plan that is about to be applied."""

    def started(self, deployment: Deployment, instance: Instance) -> None:
        """Note that an execution is about to begin."""

    def stopped(self, deployment: Deployment, instance: Instance) -> None:
        """Note that an execution has ended."""

    def ask[Answer](
        self,
        sender: Site,
        receiver: Site,
        handle: Callable[[], Answer],
        done: Callable[[Answer | None], None],
    ) -> None:
        """Send a request, which the receiver `handle`s. The sender gets the answer or None, unless it restarts."""
        loop, starts, expires = self.loop, sender.starts, self.loop.now + NUMBERS.part_ask_timeout_s

        def finish(answer: Answer | None) -> None:
            if sender.up and sender.starts == starts:
                done(answer if sender.reachable else None)

        def arrive(*, first: bool) -> None:
            answer = handle() if receiver.reachable else None
            if first:
                back = loop.now + self._delay()
                loop.at(min(back, expires), finish, answer if back < expires else None)

        there = loop.now + self._delay() if sender.reachable else math.inf
        if there < expires:
            loop.at(there, lambda: arrive(first=True))
        else:
            loop.at(expires, finish, None)
        if self.weather.repeated and sender.reachable and self.chance.random() < self.weather.repeated:
            loop.at(self.chance.uniform(loop.now, expires), lambda: arrive(first=False))

    def _delay(self) -> float:
        luck = self.chance.random()
        if luck < self.weather.lost:
            return math.inf
        if luck < self.weather.lost + self.weather.late:
            return self.chance.uniform(0, NUMBERS.part_ask_timeout_s)
        return WORLD.draw(self.chance)


def seconds(moment: datetime) -> float:
    """Return a moment on the clock of the loop."""
    return (moment - BEGIN).total_seconds()


class Alarm:
    """Calls something at the earliest of the moments that were asked for since its last call."""

    def __init__(self, loop: Loop, what: Callable[[], None]) -> None:
        self._loop, self._what, self._at = loop, what, math.inf

    def set(self, at: float) -> None:
        """Ask for a call at this moment, or before."""
        if at < self._at:
            self._at = at
            self._loop.at(at, self._ring, at)

    def _ring(self, at: float) -> None:
        if at == self._at:
            self._at = math.inf
            self._what()
