"""The preferences and contracts of a node's owner, checked against a bid request.

`owner_percent` is checked for a bid, and not again at its commit. So two deployments that start at the same time can
exceed it together.
"""

from dataclasses import replace

from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Reason
from deployments.bids.rules.request import RequestedEnsemble, RequestedNode
from deployments.costs.services.coverage import ContractCoverage
from deployments.lending.pauses import find_refusal_reason, list_pauses_for_owner
from node.machines.rules.resources import Resources, sum_resource_amounts
from node.machines.services.balance import build_ledger_account
from node.machines.services.kept_containers import sum_kept_container_bytes
from node.models import Node, Reservation
from node.profile.rules.preferences import WorkRequestFacts, compare
from node.selectors import find_onboarded_resources
from node.volumes.services import sum_settled_volume_bytes


class OwnerPreferences:
    """Checks ensemble nodes of one orchestrator against the preferences of a node's owner; reads the database once."""

    def __init__(
        self, node: Node, owner: Identity, requested: RequestedEnsemble, *, empty: bool = False
    ) -> None:
        """With `empty`, check as if nothing ran on the node, and for any time of day."""
        self._node, self._empty, self._taken = node, empty, Resources()
        self._cover = ContractCoverage.for_request(owner, requested.contracts, timezone.now())
        self._giving_way = requested.claimant.predecessors
        self._pauses = [] if empty else list_pauses_for_owner(owner, timezone.now())
        if node.preferences:
            used = []
            if not empty:
                account = build_ledger_account(
                    Reservation.objects.filter(node=node, owner=owner), timezone.now()
                )
                used.append(account.filter_concurrent(requested.claimant).compute_peak_held())
                used.append(
                    Resources(
                        disk_bytes=sum_settled_volume_bytes(node, owner)
                        + sum_kept_container_bytes(node, owner=owner)
                    )
                )
            self._facts = WorkRequestFacts(
                owner=owner.did,
                executors=frozenset(),
                needed=Resources(),
                held=sum_resource_amounts(used),
                onboarded=find_onboarded_resources(node) or Resources(),
                offered=requested.price,
                foreign=owner.kind == Identity.Kind.PEER,
                under_contract=bool(self._cover.contract or self._cover.against),
                now=timezone.now(),
            )

    def list_refusal_reasons(self, requested_node: RequestedNode) -> tuple[Reason, ...]:
        """Return every preference and contract that excludes this ensemble node beside those taken before it."""
        pinned = requested_node.peer == self._node.peer_id
        needs_gpu = any(part.gpus for part in requested_node.parts)
        paused = find_refusal_reason(self._pauses, self._node, timezone.now(), needs_gpu=needs_gpu)
        reasons = (
            *filter(None, [paused]),
            *self._cover.list_refusal_reasons(
                requested_node.parts, self._giving_way, pinned=pinned, empty=self._empty
            ),
        )
        if not self._node.preferences:
            return reasons
        executors = frozenset(name for name, _ in requested_node.executors)
        facts = replace(
            self._facts,
            needed=sum_resource_amounts([self._taken, *requested_node.parts]),
            executors=executors,
        )
        return (*reasons, *compare(self._node.preferences, facts, passing=not self._empty))

    def take(self, requested_node: RequestedNode) -> None:
        """Count an ensemble node as taken, for the checks that follow."""
        self._cover.take(requested_node.parts)
        if self._node.preferences:
            self._taken = sum_resource_amounts([self._taken, *requested_node.parts])
