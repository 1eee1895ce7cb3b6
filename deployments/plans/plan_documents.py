"""The parts of a plan as JSON."""

from typing import TypedDict

from deployments.formats.answers import Reason
from node.machines.rules.ledger import LedgerDocument
from node.machines.rules.resources import ResourcesView
from node.profile.rules.comparator import ComparedPart


class PlannedPorts(TypedDict):
    """The public ports that an ensemble node names, and how many more its machine chooses."""

    static: list[int]
    dynamic: int


class PlannedPlace(TypedDict):
    """The machine of the ensemble node `subject`. `site` is empty for this one, and `terms` make the `cost`.

    `conditions` says when the owner of another site's machine interrupts the work.
    """

    subject: str
    peer: str
    peer_id: str
    site: str
    site_name: str
    cost: float
    terms: dict[str, float]
    price: dict[str, str]
    compared: list[ComparedPart]
    why: Reason
    allocations: list[str]
    datasets: list[str]
    conditions: list[str]
    resources: ResourcesView
    ports: PlannedPorts


class PlannedNeed(TypedDict):
    """The resources that an allocation needs."""

    subject: str
    executor: str
    type: str
    needed: ResourcesView


class PlanTotals(LedgerDocument):
    """The resources that an ensemble needs, beside the ledger of the node."""

    needed: ResourcesView
