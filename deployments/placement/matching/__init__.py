"""The placement algorithm: it chooses one bid for each ensemble node. Start reading here.

A provider that bids has already checked its own side: resources, location, executors and preferences. This package
checks the constraints between bids:

* A provider may get several ensemble nodes if its capacity suffices for all of them, but only one with `spread`.
* An edge is met if the measured latency and bandwidth between its two providers suffice. If the coordinates of both are
  known, the speed of light rules out edges that are too far, measured or not.

Among the placements that meet all constraints, the one with the least total cost wins (`cost`). For small ensembles it
is proven to be the cheapest (`Placement.optimal`); for larger ones it is the best found within a number of steps. The
same bids and seed give the same placement, in any order of the bids. `explanations` explains why each bid won or lost.
"""

from deployments.placement.matching.cost import (
    TERMS,
    WEIGHTS,
    Traits,
    compute_cost_terms,
    resolve_weights,
)
from deployments.placement.matching.explanations import (
    BidExplanation,
    explain_bids,
    list_conflicting_constraints,
)
from deployments.placement.matching.model import (
    CostedOffer,
    Link,
    Links,
    NodeDemand,
    Placement,
    PlacementProblem,
)
from deployments.placement.matching.search import solve_placement

__all__ = [
    "TERMS",
    "WEIGHTS",
    "Link",
    "Links",
    "CostedOffer",
    "Placement",
    "PlacementProblem",
    "Traits",
    "NodeDemand",
    "BidExplanation",
    "list_conflicting_constraints",
    "compute_cost_terms",
    "explain_bids",
    "solve_placement",
    "resolve_weights",
]
