"""The placement algorithm: it chooses one bid for each ensemble node. Start reading here.

A provider that bids has already checked its own side: resources, location, executors and preferences. This package
checks the constraints between bids:

* A provider may get several ensemble nodes if its capacity suffices for all of them, but only one with `spread`.
* An edge is met if the measured latency and bandwidth between its two providers suffice. If the coordinates of both are
  known, the speed of light rules out edges that are too far, measured or not.

Among the placements that meet all constraints, the one with the least total cost wins (`cost`). For small ensembles it
is proven to be the cheapest (`Placement.optimal`); for larger ones it is the best found within a number of steps. The
same bids and seed give the same placement, in any order of the bids. `why` explains why each bid won or lost.
"""

from __future__ import annotations

from deployments.placement.matching.cost import TERMS, WEIGHTS, NodeTraits, cost_of, weights_of
from deployments.placement.matching.links import Link, Links
from deployments.placement.matching.model import NodeDemand, Offer, Placement, Problem
from deployments.placement.matching.search import place
from deployments.placement.matching.why import Why, conflicts, explain

__all__ = [
    "TERMS",
    "WEIGHTS",
    "Link",
    "Links",
    "Offer",
    "Placement",
    "Problem",
    "NodeTraits",
    "NodeDemand",
    "Why",
    "conflicts",
    "cost_of",
    "explain",
    "place",
    "weights_of",
]
