"""The holders of the nodes' resources and ports, read once for the whole queue."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from uuid import UUID

from node.machines.rules.resources import Resources
from node.machines.rules.succession import Claimant, LedgerAccount, LedgerHolder, compute_resource_excess
from node.machines.services.balance import build_ledger_account
from node.models import Node, PortReservation, Reservation


@dataclass(frozen=True, slots=True)
class Holdings:
    """The lines of one node. `ports` and `expiries` are by allocation."""

    account: LedgerAccount
    ports: Mapping[str, set[int]]
    expiries: Mapping[str, datetime | None]

    def without(self, holders: Collection[LedgerHolder]) -> Holdings:
        """Return the holdings once these deployments have ended."""
        return replace(self, account=self.account.without_holders(holders))

    def compute_freed(self, holders: Collection[LedgerHolder]) -> tuple[Resources, frozenset[int]]:
        """Return the amount and the ports that become free when these deployments end: not what others inherit."""
        rest = self.without(holders)
        return compute_resource_excess(
            self.account.compute_peak_held(), rest.account.compute_peak_held()
        ), self.list_taken_ports() - rest.list_taken_ports()

    def find_lent_resources(self, claimant: Claimant) -> tuple[Resources, frozenset[int]] | None:
        """Return the amount and the ports that are free only for the claimant; None if there are none."""
        apart = self.account.list_never_concurrent(claimant)
        return self.compute_freed(apart) if apart else None

    def list_taken_ports(self) -> frozenset[int]:
        """Return the ports that have a holder or an heir."""
        entries = self.account.list_entries(self.account.entries)
        return frozenset(port for entry in entries for port in self.ports.get(entry.allocation_id, ()))


def load_holdings(nodes: Sequence[Node], now: datetime) -> dict[UUID, Holdings]:
    """Return the holdings of each node, with two queries."""
    ports: dict[str, set[int]] = {}
    for name, port in PortReservation.objects.filter(node__in=nodes).values_list("allocation_id", "port"):
        ports.setdefault(name, set()).add(port)
    lines = list(Reservation.objects.filter(node__in=nodes))
    expiries = {line.allocation_id: line.expires_at for line in lines}
    return {
        node.pk: Holdings(
            build_ledger_account((line for line in lines if line.node_id == node.pk), now), ports, expiries
        )
        for node in nodes
    }
