"""The one decision about the number of a service's copies: it grows at once, and shrinks after a time."""

import math
from typing import Final, NamedTuple

from capabilities.config.numbers import NUMBERS
from deployments.ensemble.model import AutoscaleSpec

# Copies carry so much more than their target before another one comes. A load near the border then changes nothing.
TOLERANCE: Final = 1.1


class ScaleState(NamedTuple):
    """The wanted copies of a service, and what the next decision has to remember. Times are in seconds."""

    copies: int
    low_since: float | None = None  # fewer would have sufficed since then
    needed: int = 0  # the most that were needed in that time
    paused_until: float = 0.0  # it does not grow before


def compute_next_scale(
    spec: AutoscaleSpec, scale: ScaleState, load: float | None, now: float, *, stuck_at: int | None = None
) -> ScaleState:
    """Return the next scale. `load` is the sum over all copies, in the unit of the target; None if it is not known.

    `stuck_at`: only so many have a place. Copies are placed together or not at all, so it tries half of the rest.
    """
    if stuck_at is not None and (fewer := spec.clamp_replicas((stuck_at + scale.copies) // 2)) < scale.copies:
        return ScaleState(fewer, paused_until=now + NUMBERS.grow_again_s)
    steady = ScaleState(scale.copies, paused_until=scale.paused_until)
    if load is None:
        return steady
    exact = load / (spec.requests or spec.cpu)
    needed = spec.clamp_replicas(math.ceil(exact))
    if needed >= scale.copies:
        more = spec.clamp_replicas(math.ceil(exact / TOLERANCE))
        return ScaleState(more) if more > scale.copies and now >= scale.paused_until else steady
    since, needed = now if scale.low_since is None else scale.low_since, max(needed, scale.needed)
    if now - since >= spec.shrink_after_s:
        return steady._replace(copies=needed)
    return steady._replace(low_since=since, needed=needed)
