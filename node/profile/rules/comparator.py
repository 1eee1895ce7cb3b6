"""The capability comparator: one comparison of what a job requires with what a node offers.

Each part is Better, Equal or Worse than required, or None if that is unknown. Limiting parts (`CapacityCriterion`)
say whether the job fits. The others carry a weight and add up to the rank: the lower, the better the node suits.
Weights come from the node's preference `prefer` and from the ensemble.

A further part is a subclass of `Criterion` with its own weight, and a call of `register`.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, field
from decimal import Decimal
from typing import Final, TypedDict, cast

from capabilities.rules.refusal import Reason
from node.machines.rules.quantities import format_byte_size, format_cores
from node.machines.rules.resources import Verdict

# The burden of an unknown property: neither the best nor the worst.
UNKNOWN_PENALTY: Final = 0.5
# The round trip in ms whose burden is 0.5: typical between cities, far below one around the world.
RTT_HALF_MS: Final = 50.0
WEIGHT_MAX: Final = 1000.0


@dataclass(frozen=True, slots=True)
class Traits:
    """The properties of a node that a comparison uses; None where unknown.

    `price`: per hour, in the currency of the comparison.
    `load`, `promises_kept`, `known`: 0 to 1.
    `fraction`: how much of the node's free resources is needed, 0 to 1.
    `speed`: of one core, as a multiple of an ordinary core.
    `data_lacking`: how much of the job's datasets would have to travel to it, 0 to 1.
    `free`: the amounts that it can still promise, by unit.
    """

    price: Decimal | None = None
    rtt_ms: float | None = None
    load: float | None = None
    speed: float | None = None
    promises_kept: float | None = None
    fraction: float | None = None
    known: float | None = None
    data_lacking: float = 0.0
    free: Mapping[str, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class JobRequirements:
    """The requirements of a job, by unit, and the highest price of all nodes that it is compared with."""

    needed: Mapping[str, int] = field(default_factory=dict)
    dearest: Decimal = Decimal(0)


class ComparedPart(TypedDict):
    """A `CriterionResult` of a comparison as JSON."""

    part: str
    about: str
    verdict: str
    counted: float | None
    needed: str
    available: str


@dataclass(frozen=True, slots=True)
class CriterionResult:
    """The comparison of one part. `counted` is what it adds to the rank; None for a limiting part."""

    part: str
    about: str
    verdict: Verdict
    counted: float | None = None
    needed: str = ""
    available: str = ""

    def document(self) -> ComparedPart:
        """Return it as JSON."""
        return cast("ComparedPart", asdict(self))


@dataclass(frozen=True, slots=True)
class NodeComparison:
    """The comparison of a job with a node."""

    lines: tuple[CriterionResult, ...]

    @property
    def rank(self) -> float:
        """The sum of all weighted parts: the lower, the better."""
        return round(sum(line.counted or 0.0 for line in self.lines), 6)

    @property
    def verdict(self) -> Verdict:
        """Whether the job fits: all limiting parts together."""
        combined = Verdict.EQUAL
        for line in self.lines:
            combined = combined & line.verdict if line.counted is None else combined
        return combined


class Criterion(ABC):
    """One part of the comparison. `about` completes the sentence `it compares ..`."""

    name: str
    about: str
    weight: float = 0.0

    @abstractmethod
    def evaluate(self, job: JobRequirements, node: Traits, weight: float) -> CriterionResult:
        """Compare this part."""


class CapacityCriterion(Criterion):
    """A limiting part: an amount that the node must have free."""

    def __init__(self, name: str, about: str, unit: str, show: Callable[[int], str]) -> None:
        self.name, self.about, self._unit, self._show = name, about, unit, show

    def evaluate(self, job: JobRequirements, node: Traits, weight: float) -> CriterionResult:
        """Compare the free amount with the needed one."""
        needed, free = job.needed.get(self._unit, 0), node.free.get(self._unit)
        if free is None:
            return CriterionResult(self.name, self.about, Verdict.NONE, None, self._show(needed))
        verdict = Verdict.WORSE if free < needed else Verdict.BETTER if free > needed else Verdict.EQUAL
        return CriterionResult(self.name, self.about, verdict, None, self._show(needed), self._show(free))


class Preference(Criterion):
    """A weighted part. `burden` is 0 for the best node and 1 for the worst, None if it is unknown."""

    weight: float = 1.0

    @abstractmethod
    def burden(self, job: JobRequirements, node: Traits) -> float | None:
        """Return how much this part speaks against the node."""

    def compute_weighted_penalty(self, job: JobRequirements, node: Traits, weight: float) -> float:
        """Return what the part adds to the rank."""
        penalty = self.burden(job, node)
        return round(weight * (UNKNOWN_PENALTY if penalty is None else min(1.0, max(0.0, penalty))), 6)

    def evaluate(self, job: JobRequirements, node: Traits, weight: float) -> CriterionResult:
        """Compare this part with an ordinary node."""
        penalty = self.burden(job, node)
        verdict = Verdict.NONE if penalty is None else Verdict.EQUAL
        if penalty is not None and penalty != UNKNOWN_PENALTY:
            verdict = Verdict.BETTER if penalty < UNKNOWN_PENALTY else Verdict.WORSE
        return CriterionResult(
            self.name, self.about, verdict, self.compute_weighted_penalty(job, node, weight)
        )


class PriceCriterion(Preference):
    """Cheaper is better. It is relative to the dearest node, because nothing else says what is expensive."""

    name, about, weight = "price", "its price, relative to the highest price for the same node", 4.0

    def burden(self, job: JobRequirements, node: Traits) -> float | None:
        """Return the price as a fraction of the highest one."""
        return 0.0 if node.price is None or job.dearest <= 0 else float(node.price / job.dearest)


class DistanceCriterion(Preference):
    """Nearer is better."""

    name, about = "rtt", "its round trip to the managing site"

    def burden(self, job: JobRequirements, node: Traits) -> float | None:
        """Return the round trip, from 0 to 1 for ever longer ones."""
        if node.rtt_ms is None:
            return None
        return max(0.0, node.rtt_ms) / (max(0.0, node.rtt_ms) + RTT_HALF_MS)


class LoadCriterion(Preference):
    """Idle is better."""

    name, about = "load", "how busy it is"

    def burden(self, job: JobRequirements, node: Traits) -> float | None:
        """Return the load."""
        return node.load


class SpeedCriterion(Preference):
    """Faster is better."""

    name, about = "speed", "how slow its benchmark was"

    def burden(self, job: JobRequirements, node: Traits) -> float | None:
        """Return 0.5 for an ordinary core, less for a faster one."""
        return None if node.speed is None else 1 / (1 + max(0.0, node.speed))


class ReliabilityCriterion(Preference):
    """Keeping bids is better."""

    name, about, weight = "promises", "how often it broke a promise", 2.0

    def burden(self, job: JobRequirements, node: Traits) -> float | None:
        """Return the fraction of broken promises."""
        return None if node.promises_kept is None else 1 - node.promises_kept


class BalanceCriterion(Preference):
    """Leaving more free is better."""

    name, about = "balance", "the fraction of its free resources that is needed"

    def burden(self, job: JobRequirements, node: Traits) -> float | None:
        """Return that fraction."""
        return node.fraction


class FamiliarityCriterion(Preference):
    """A site that has run your work before is better."""

    name, about, weight = "known", "how little of your work its site has run so far", 0.5

    def burden(self, job: JobRequirements, node: Traits) -> float | None:
        """Return 0 for the own site and 1 for one that has run nothing yet."""
        return None if node.known is None else 1 - node.known


class DataLocalityCriterion(Preference):
    """Having the datasets or a large project already is better."""

    name, about, weight = "data", "how much of the data would have to travel to it", 3.0

    def burden(self, job: JobRequirements, node: Traits) -> float | None:
        """Return the fraction that it lacks."""
        return node.data_lacking


CRITERIA: dict[str, Criterion] = {}
# The weighted ones among them.
WEIGHTED_CRITERIA: dict[str, Preference] = {}


def register(criterion: Criterion) -> None:
    """Add a part. Raise ValueError when another one has its name."""
    if CRITERIA.setdefault(criterion.name, criterion) is not criterion:
        raise ValueError(f"two parts are called {criterion.name}")
    if isinstance(criterion, Preference):
        WEIGHTED_CRITERIA[criterion.name] = criterion


for _part in (
    CapacityCriterion("cores", "the free cores", "cpu_centicores", format_cores),
    CapacityCriterion("memory", "the free memory", "ram_bytes", format_byte_size),
    CapacityCriterion("disk", "the free disk", "disk_bytes", format_byte_size),
    PriceCriterion(),
    DistanceCriterion(),
    LoadCriterion(),
    SpeedCriterion(),
    ReliabilityCriterion(),
    BalanceCriterion(),
    FamiliarityCriterion(),
    DataLocalityCriterion(),
):
    register(_part)


# The weighted parts of this release with their default weights; the schema of ensembles names them.
WEIGHTS: Final[Mapping[str, float]] = {
    name: criterion.weight for name, criterion in WEIGHTED_CRITERIA.items()
}
TERMS: Final[Mapping[str, str]] = {name: criterion.about for name, criterion in WEIGHTED_CRITERIA.items()}


def compare_job_with_node(
    job: JobRequirements, node: Traits, weights: Mapping[str, float] = WEIGHTS
) -> NodeComparison:
    """Compare a job with a node, part by part."""
    return NodeComparison(
        tuple(
            criterion.evaluate(job, node, weights.get(name, criterion.weight))
            for name, criterion in CRITERIA.items()
        )
    )


def compute_weighted_penalties(
    job: JobRequirements, node: Traits, weights: Mapping[str, float] = WEIGHTS
) -> dict[str, float]:
    """Return only what each weighted part adds to the rank: placements compare thousands of bids."""
    return {
        name: criterion.compute_weighted_penalty(job, node, weights.get(name, criterion.weight))
        for name, criterion in WEIGHTED_CRITERIA.items()
    }


def parse_weights(text: Mapping[str, object], path: str = "weights") -> tuple[dict[str, float], list[Reason]]:
    """Return the valid weights of a mapping, and the reasons why others are invalid."""
    weights, errors = dict[str, float](), list[Reason]()
    for name, value in text.items():
        where = f"{path}.{name}"
        if name not in WEIGHTED_CRITERIA:
            errors.append(
                Reason("weight", f"there is no weight {name!r}", where, needed=", ".join(WEIGHTED_CRITERIA))
            )
            continue
        try:
            weight = float(str(value))
        except ValueError:
            weight = -1.0
        if not 0 <= weight <= WEIGHT_MAX:
            needed = f"a number from 0 to {WEIGHT_MAX:g}"
            errors.append(Reason("weight", f"{value!r} is not a valid weight", where, needed=needed))
        else:
            weights[name] = weight
    return weights, errors
