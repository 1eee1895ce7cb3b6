"""The neighbours of a new instance in its deployment: the ports that it shares, and what is in its way."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Final
from uuid import UUID

from deployments.lifecycle.version.selectors import ensemble_in
from deployments.models import Allocation, Deployment
from deployments.placement.bids.rules.request import needed
from deployments.placement.bids.services.predecessors import Change
from deployments.rules.states import ALLOCATION_TERMINAL, Desired
from deployments.rules.versions import Wanted
from deployments.spec.ensemble.model import START_FIRST, AllocationSpec, Ensemble, PortSpec
from node.machine.rules.lending import predict_lenders
from node.machine.services.ledger import LedgerItem
from node.models import Volume
from node.volume.person_keys import build_keeper_id

NO_ROOM: Final = "its node has no room for both"
PORT: Final = "only one instance can hold its public port"
VOLUME: Final = "only one instance may write to its volume"


@dataclass(frozen=True, slots=True)
class Placed:
    """An instance on a machine, with the ports that its version asks for. `row`: it has been placed before."""

    key: str
    machine: UUID
    node: str
    spec: AllocationSpec
    ports: Sequence[PortSpec]
    row: Allocation | None = None

    @classmethod
    def new(cls, key: str, machine: UUID, ensemble: Ensemble, node: str, name: str) -> Placed:
        """Return a new instance of an allocation."""
        ports = ensemble.nodes[node].ports_by_allocation.get(name, ())
        return cls(key, machine, node, ensemble.allocations[name], ports)

    @classmethod
    def of(cls, row: Allocation) -> Placed:
        """Return the instance of a row."""
        new = cls.new(row.pk, row.node_id, ensemble_in(row.version_id), row.ensemble_node, row.name)
        return replace(new, row=row)

    @property
    def named(self) -> tuple[int, ...]:
        """The public ports that it names. A number counts once, even with two protocols or addresses."""
        return tuple(dict.fromkeys(port.public for port in self.ports if port.public))

    @property
    def given(self) -> dict[tuple[int, str], int]:
        """The public port that it has for each private one and protocol."""
        return {(one.private, one.protocol): one.public for one in (self.row.bindings if self.row else ())}

    @property
    def retired(self) -> bool:
        """Whether it is being stopped for good."""
        return self.row is not None and self.row.desired == Desired.RETIRE

    def shares_balancer(self, other: Placed) -> bool:
        """Say whether one load balancer holds the public ports of both."""
        same = (self.node, self.spec.service) == (other.node, other.spec.service)
        return same and self.spec.balanced and other.spec.balanced


class Neighbours:
    """The instances of a deployment that have not ended, while new ones are committed."""

    def __init__(
        self, deployment: Deployment, wanted: Mapping[str, Wanted], change: Change, *, first: bool = False
    ) -> None:
        """`first`: the deployment has no instances yet."""
        self._deployment, self._wanted, self._change, self._first = deployment, wanted, change, first
        self._with_ports: list[Placed] = []

    @cached_property
    def _live(self) -> list[Placed]:
        if self._first:
            return []
        rows = self._deployment.instances.exclude(status__in=ALLOCATION_TERMINAL)
        return [Placed.of(row) for row in rows.order_by("-round")]

    @cached_property
    def _outdated(self) -> list[Placed]:
        keys = self._change.outdated
        return [one for one in self._live if one.key in keys] if keys else []

    def item(self, new: Placed) -> LedgerItem:
        """Return the demand of an instance. It counts as a neighbour of those that follow."""
        deployment, name = self._deployment, new.spec.name
        same_name = [one for one in self._outdated if (one.machine, one.spec.name) == (new.machine, name)]
        before = [one for one in same_name if not one.retired]
        sharing = list(self._sharing(new)) if new.ports else []
        self._with_ports += [new] if new.ports else []
        had: dict[tuple[int, str], int] = {}
        # Its own ports come first: a copy that began alone has others than the load balancer of the later ones.
        for one in (
            *same_name,
            new,
            *(one for one in sharing if one.shares_balancer(new)),
            *self._renamed(new),
        ):
            had = one.given | had
        drawn = [port for port in new.ports if not port.public]
        former = tuple(had.get((port.private, port.protocol), 0) for port in drawn)
        # The same owner, names and port inside lead to the same public port, also in a later deployment.
        holder = new.spec.service if new.spec.balanced else name
        same = (build_keeper_id(deployment.owner.did, deployment.person), deployment.name, new.node, holder)
        return LedgerItem(
            allocation_id=new.key,
            resources=needed(new.spec.resources),
            static_ports=new.named,
            dynamic_ports=len(drawn),
            own=not deployment.site,
            port_names=tuple("\0".join((*same, f"{port.private}/{port.protocol}")) for port in drawn),
            former_ports=former,
            former_gpus=new.row.resources.gpus if new.row else (),
            shares=frozenset(one.key for one in sharing),
            replaces=frozenset(one.key for one in before),
            follows=frozenset(one.key for one in same_name if one.retired),
            beside=not (before and self._wanted[name].gap(back=self._change.back))
            and not any(self._hinders(one, new, (*new.named, *former), ()) for one in before),
        )

    def _sharing(self, new: Placed) -> Iterator[Placed]:
        """Yield those that may have its ports: by their load balancer, or with another protocol or address."""
        for one in (*self._live, *self._with_ports):
            if one.key != new.key and (one.machine, one.node) == (new.machine, new.node):
                staying = one.key not in self._change.outdated
                if one.shares_balancer(new) or (staying and not set(one.named).isdisjoint(new.named)):
                    yield one

    def _renamed(self, new: Placed) -> Iterator[Placed]:
        """Yield the dropped instances of the same service. Its copies have other names than it had alone."""
        for one in self._outdated if new.spec.balanced else ():
            if (one.machine, one.spec.service) == (new.machine, new.spec.service):
                yield one

    def in_way(self, new: Placed, ports: Iterable[int], lenders: Collection[str]) -> tuple[list[str], str]:
        """Return the allocations whose outdated instances have to end before one with these grants starts, and why."""
        there, public = (one for one in self._outdated if one.machine == new.machine), tuple(ports)
        whys = {one.spec.name: why for one in there if (why := self._hinders(one, new, public, lenders))}
        return sorted(whys), whys.get(new.spec.name) or next(iter(whys.values()), "")

    def foreseen(self, new: Sequence[Placed], free: Mapping[str, int]) -> list[tuple[list[str], str]]:
        """Return `in_way` for new instances of one machine, whose bid says what is `free` without the outdated."""
        items = [self.item(one) for one in new]
        old = {
            one.key: one.row.resources for one in self._outdated if one.row and one.machine == new[0].machine
        }
        lenders = predict_lenders(items, old, free)
        return [
            self.in_way(one, (*item.static_ports, *item.former_ports), lenders.get(one.key, ()))
            for one, item in zip(new, items, strict=True)
        ]

    def _hinders(self, old: Placed, new: Placed, ports: Collection[int], lenders: Collection[str]) -> str:
        assert old.row is not None
        if old.retired and old.spec.name == new.spec.name:
            return (
                ""  # the engine waits for that one anyway, and its name would also mean the one that serves
            )
        if any(port.public in ports for port in old.row.bindings) and not old.shares_balancer(new):
            return PORT
        if self._one_writer(old.row, new.spec):
            return VOLUME
        return NO_ROOM if old.key in lenders else ""

    def _one_writer(self, old: Allocation, new: AllocationSpec) -> bool:
        """Say whether both would write to a volume that nobody has meant them to share."""
        had = old.declared
        common = _written(had) & _written(new)
        if old.name != new.name:
            still = _written(self._wanted[old.name].spec) if old.name in self._wanted else set()
            return had.service != new.service and bool(common - still)
        if self._wanted[new.name].policy(back=self._change.back).order == START_FIRST:
            return False
        # Its node learns the unnamed volumes of an image at the first start. Another site tells them in its list.
        unnamed = Volume.objects.filter(
            node=old.node_id, deployment_key=old.deployment_id, allocation_name=old.name
        )
        known = any(one.unnamed for one in had.volumes) or (bool(old.node.site) and unnamed.exists())
        return bool(common) or old.started_at is None or known


def _written(spec: AllocationSpec) -> set[str]:
    return {one.src or one.name for one in spec.volumes if not one.read_only}
