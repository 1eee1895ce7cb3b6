"""The cost of a bid: its rank in the capability comparator, as the weighted terms that add up to it."""

from collections.abc import Mapping
from decimal import Decimal

from capabilities.rules.refusal import Reason
from node.profile.rules.comparator import (
    TERMS,
    WEIGHT_MAX,
    WEIGHTS,
    JobRequirements,
    Traits,
    compute_weighted_penalties,
    parse_weights,
)

__all__ = ["TERMS", "WEIGHTS", "WEIGHT_MAX", "Traits", "compute_cost_terms", "resolve_weights"]


def compute_cost_terms(
    traits: Traits, highest_price: Decimal, weights: Mapping[str, float] = WEIGHTS
) -> dict[str, float]:
    """Return the weighted terms of a bid, whose sum is its cost; `highest_price` is the highest price of all bids."""
    return compute_weighted_penalties(JobRequirements(dearest=highest_price), traits, weights)


def resolve_weights(
    text: Mapping[str, object], path: str = "weights"
) -> tuple[dict[str, float], list[Reason]]:
    """Return the default weights with those that an ensemble sets, and the reasons why some are invalid."""
    overrides, problems = parse_weights(text, path)
    return {**WEIGHTS, **overrides}, problems
