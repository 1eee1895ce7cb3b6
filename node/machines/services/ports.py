"""Port reservations in the database. An allocation reserves all the ports it needs, or none.

Each port has one holder. Further reservations of it have `is_waiting` set, and are next in line when it is released.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cached_property, reduce
from operator import or_
from random import Random, SystemRandom
from uuid import UUID

from django.db import IntegrityError, transaction
from django.db.models import Q

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from capabilities.services import can_see_all_deployments
from node.machines.rules.instances import to_public_allocation_id
from node.machines.rules.ports import (
    LOOPBACK,
    PortRange,
    PortRanges,
    choose_dynamic_ports,
    extract_local_port,
    list_static_port_conflicts,
)
from node.models import Node, Peer, PortReservation, Reservation
from node.outside import OUTSIDE
from node.selectors import ports_visible_to
from node.workers.rules import is_local_node

SHORT_ID_LENGTH = 8  # characters of a deployment id shown to users


def get_default_port_range() -> PortRange:
    """Return the range from which this site gives ports to guests, unless a node's owner has set one."""
    return PortRange(NUMBERS.port_range_from, NUMBERS.port_range_to)


def resolve_port_ranges(node: Node, *, own: bool) -> PortRanges:
    """Return the ports that the node offers to people of its own site, or to guests."""
    return PortRanges.from_preferences(node.preferences, own, get_default_port_range(), NUMBERS.port_own_from)


def compute_lowest_public_port() -> int:
    """Return the lowest public port that a node of this site offers to its own people."""
    nodes = Node.objects.all()
    return min(
        (resolve_port_ranges(node, own=True).named.low for node in nodes), default=NUMBERS.port_own_from
    )


def transfer_ports_to_heirs(node_ids: Collection[UUID]) -> None:
    """Give each port that has heirs to the allocation that may start first: the one with the fewest predecessors."""
    for node_id, ports in _list_ports_with_heirs(node_ids).items():
        rows = list(PortReservation.objects.filter(node_id=node_id, port__in=ports).order_by("pk"))
        reservations = Reservation.objects.filter(allocation_id__in={row.allocation_id for row in rows})
        predecessor_counts = {
            name: len(ids) for name, ids in reservations.values_list("allocation_id", "predecessors")
        }
        next_holders: dict[int, PortReservation] = {}
        for row in sorted(rows, key=lambda row: predecessor_counts.get(row.allocation_id, 0)):
            next_holders.setdefault(row.port, row)
        promotions = {row.port: row.pk for row in next_holders.values() if row.is_waiting}
        if promotions:
            # Demote the current holders first: the unique constraint allows only one holder per port.
            PortReservation.objects.filter(node_id=node_id, port__in=promotions, is_waiting=False).update(
                is_waiting=True
            )
            PortReservation.objects.filter(pk__in=promotions.values()).update(is_waiting=False)


def _list_ports_with_heirs(node_ids: Collection[UUID]) -> dict[UUID, set[int]]:
    by_node: dict[UUID, set[int]] = {}
    for node_id, port in PortReservation.objects.filter(node__in=node_ids, is_waiting=True).values_list(
        "node", "port"
    ):
        by_node.setdefault(node_id, set()).add(port)
    return by_node


class PortAllocator:
    """Reserves ports on `node`, from the range for this site's users (`own`) or that for other sites.

    A unique constraint resolves races: if two transactions pick the same port, one is refused and reserves nothing.
    Refusals name a port's holder only if `asker` may see it.

    `apart` has the allocations that never run at the same time as the new ones, or that share ports with
    them. Their ports count as free and are reserved with `is_waiting` set; `transfer_ports_to_heirs` then picks the
    holder.
    """

    def __init__(
        self,
        node: Node,
        *,
        allowed: PortRange | None = None,
        random: Random | None = None,
        own: bool = False,
        asker: Identity | None = None,
        apart: frozenset[str] = frozenset(),
    ) -> None:
        self.node = node
        self.ranges = PortRanges(allowed, allowed) if allowed else resolve_port_ranges(node, own=own)
        self.random = random or SystemRandom()
        self._own = own
        self._asker = asker
        self._non_concurrent = apart

    def allocate_ports(self, allocation_id: str, ports: Sequence[int]) -> None:
        """Reserve all of `ports` for the allocation, or reserve none and raise Refusal with every reason."""
        if not ports:
            return
        held = self.list_held_ports()
        reasons = list_static_port_conflicts(
            ports,
            allocation_id=allocation_id,
            held=held,
            busy=self.is_port_busy,
            allowed=self.ranges.named,
            holder=self.describe_holder,
        )
        if reasons:
            raise Refusal(
                "ports_not_available",
                "; ".join(reason.message for reason in reasons),
                status=409,
                reasons=reasons,
            )
        self._insert_reservations(allocation_id, [port for port in ports if port not in held])

    def allocate_random(
        self, allocation_id: str, num_ports: int, names: Sequence[str] = (), former: Sequence[int] = ()
    ) -> list[int]:
        """Reserve and return `num_ports` more ports. See `choose_dynamic_ports` for `names` and `former`."""
        ports = choose_dynamic_ports(
            num_ports,
            held=self.list_held_ports(),
            busy=self.is_port_busy,
            allowed=self.ranges.drawn,
            random=self.random,
            names=names,
            inherited=self._inherited_ports,
            former=former,
        )
        self._insert_reservations(allocation_id, ports)
        return ports

    def allocated(self, ports: Iterable[int]) -> bool:
        """Return whether any of `ports` is reserved."""
        return PortReservation.objects.filter(node=self.node, port__in=list(ports)).exists()

    def get_allocation(self, allocation_id: str) -> list[int]:
        """Return the ports of the allocation in the order they were given. Raise Refusal when it has none."""
        rows = PortReservation.objects.filter(node=self.node, allocation_id=allocation_id).order_by("pk")
        ports = list(rows.values_list("port", flat=True))
        if not ports:
            raise Refusal("not_found", f"port allocation ID not found: {allocation_id}", status=404)
        return ports

    def ports_available(self, num_ports: int) -> bool:
        """Return whether at least `num_ports` ports of the range are free."""
        return self.ranges.drawn.count_free(self.list_held_ports()) >= num_ports

    def release(self, allocation_id: str) -> None:
        """Release the ports of the allocation, if it has any."""
        PortReservation.objects.filter(node=self.node, allocation_id=allocation_id).delete()

    def list_held_ports(self) -> dict[int, str]:
        """Return which allocation holds which port."""
        # Holders are sorted last, so that they overwrite heirs in the result.
        rows = PortReservation.objects.filter(node=self.node).order_by("-is_waiting")
        return {
            port: name
            for port, name in rows.values_list("port", "allocation_id")
            if name not in self._non_concurrent
        }

    @cached_property
    def _inherited_ports(self) -> frozenset[int]:
        rows = PortReservation.objects.filter(node=self.node, allocation_id__in=self._non_concurrent)
        return frozenset(rows.values_list("port", flat=True))

    def is_port_busy(self, port: int) -> bool:
        """Return whether a site on this machine needs the port, or another program listens on it."""
        if not is_local_node(self.node.pk):
            return False  # cannot be probed from here; a conflict shows when the allocation starts
        if port in self._inherited_ports:
            return False
        if port in self._site_ports:
            return True
        return OUTSIDE.probe is not None and OUTSIDE.probe.is_port_busy(port)

    @cached_property
    def _site_ports(self) -> Mapping[int, str]:
        """The ports that this site and its neighbours on the machine need, also while these do not run."""
        local_hosts = [*LOOPBACK, *filter(None, [str(self.node.hardware.get("address") or "")])]
        has_local_address = reduce(or_, (Q(used_address__contains=host) for host in local_hosts))
        local_peers = Peer.objects.filter(has_local_address)
        neighbour_ports = {
            port: f"the site {name}"
            for name, address in local_peers.values_list("name", "used_address")
            if (port := extract_local_port(address, local_hosts))
        }
        return neighbour_ports | (OUTSIDE.site_ports() if OUTSIDE.site_ports is not None else {})

    def describe_holder(self, port: int) -> str:
        """Return what holds the port, as far as the asker may know it; empty otherwise."""
        asker = self._asker
        if asker is None:
            return ""
        row = PortReservation.objects.filter(node=self.node, port=port).order_by("is_waiting").first()
        if row is not None:
            if not ports_visible_to(asker).filter(pk=row.pk).exists():
                return ""
            deployment, _, name = to_public_allocation_id(row.allocation_id).partition("_")
            service = name.rpartition(".")[2]
            return f"service {service} of deployment {deployment[:SHORT_ID_LENGTH]}" if name else "a bid"
        if not self._own or not is_local_node(self.node.pk):
            return ""
        if port in self._site_ports:
            return self._site_ports[port]
        if OUTSIDE.port_holder is None:
            return ""
        return OUTSIDE.port_holder(port, can_see_all_deployments(asker))

    def _insert_reservations(self, allocation_id: str, ports: Sequence[int]) -> None:
        rows = [
            PortReservation(
                node=self.node,
                port=port,
                allocation_id=allocation_id,
                is_waiting=port in self._inherited_ports,
            )
            for port in ports
        ]
        try:
            # The savepoint keeps the caller's transaction usable after an IntegrityError.
            with transaction.atomic():
                PortReservation.objects.bulk_create(rows)
        except IntegrityError:
            port_list = ", ".join(map(str, ports))
            raise Refusal(
                "ports_not_available",
                f"cannot allocate port {port_list}: another service has just reserved one of them",
                status=409,
                hint="try again",
            ) from None
