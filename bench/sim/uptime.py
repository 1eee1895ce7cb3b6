"""For how long each service ran, in how many places at once."""

from dataclasses import dataclass, field

from node.machine.rules.resources import Resources


@dataclass(slots=True)
class Service:
    """A single-copy service. `places`: the keys of its instances that run now."""

    needs: Resources
    begun: float | None = None
    up_s: float = 0.0
    twice_s: float = 0.0
    _since: float = 0.0
    places: set[str] = field(default_factory=set)

    def _count(self, now: float) -> None:
        passed = now - self._since
        self.up_s += passed if self.places else 0.0
        self.twice_s += passed if len(self.places) > 1 else 0.0
        self._since = now

    def started(self, place: str, now: float) -> None:
        """It runs there."""
        if self.begun is None:
            self.begun = self._since = now
        self._count(now)
        self.places.add(place)

    def stopped(self, place: str, now: float) -> None:
        """It runs there no more."""
        if place in self.places:
            self._count(now)
            self.places.discard(place)

    def availability(self, now: float) -> float:
        """Return the part of the time since its first start in which it ran."""
        if self.begun is None or now <= self.begun:
            return 0.0
        self._count(now)
        return self.up_s / (now - self.begun)
