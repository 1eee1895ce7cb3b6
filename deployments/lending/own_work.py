"""Finds the guests that keep the work of this site's own people from a GPU."""

from collections.abc import Sequence
from dataclasses import dataclass

from capabilities.config.numbers import NUMBERS
from deployments.bids.services.bidding import offers, sum_node_resources
from deployments.bids.services.constraints import build_deployment_bid_request
from deployments.ensemble.model import Ensemble
from deployments.lending.pauses import must_give_way
from deployments.models import Deployment
from node.machines.rules.gpu_state import make_gpu_key
from node.machines.rules.resources import Resources
from node.machines.rules.succession import LedgerHolder
from node.machines.services.capacity import would_fit_without
from node.models import Node, Reservation
from node.profile.rules.preferences import INTERRUPTIBLE, get_guest_grace_s
from node.selectors import read_row_resources


@dataclass(frozen=True, slots=True)
class GuestGpus:
    """The cards of a machine that guests have to leave."""

    node: Node
    gpu_keys: frozenset[str]

    @property
    def eviction_s(self) -> float:
        """The time in which they stop and store their results."""
        return get_guest_grace_s(self.node.preferences) + NUMBERS.deployment_deadline_s


def find_blocking_guest_gpus(
    deployment: Deployment, ensemble: Ensemble, unplaced: Sequence[str]
) -> GuestGpus | None:
    """Return cards of an interruptible machine without whose guests one of these ensemble nodes would fit."""
    names = [name for name in unplaced if sum_node_resources(ensemble.nodes[name], ensemble).gpus]
    if not names or must_give_way(deployment.owner):
        return None
    working = Node.objects.filter(draining_at=None, lost_at=None, left_at=None)
    for node in working.filter(**{f"preferences__{INTERRUPTIBLE}": True}).order_by("created_at"):
        requested = build_deployment_bid_request(deployment, ensemble, names)
        refusals = offers(node, requested, None, owner=deployment.owner, empty=True)
        parts = [
            part
            for requested_node in requested.nodes
            if not refusals[requested_node.name]
            for part in requested_node.parts
        ]
        if gpu_keys := _choose_cards(node, parts):
            return GuestGpus(node, gpu_keys)
    return None


def _choose_cards(node: Node, parts: Sequence[Resources]) -> frozenset[str]:
    cards: dict[LedgerHolder, set[str]] = {}
    for line in Reservation.objects.filter(node=node).select_related("owner").order_by("created_at"):
        if line.gpus and must_give_way(line.owner):
            holder = LedgerHolder(line.owner_id, line.deployment_id)
            cards.setdefault(holder, set()).update(map(make_gpu_key, read_row_resources(line).gpus))
    leaving = set(cards)
    if not (parts and leaving and would_fit_without(node, parts, leaving)):
        return frozenset()
    # Guests that have run longest have most to lose, so they are spared first.
    for holder in cards:
        if would_fit_without(node, parts, leaving - {holder}):
            leaving.remove(holder)
    return frozenset(key for holder in leaving for key in cards[holder])
