"""The neighbours of a new instance in its deployment: the ports that it shares, and what is in its way."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Final
from uuid import UUID

from deployments.bids.rules.request import derive_bid_resources
from deployments.bids.services.predecessors import OutdatedInstances
from deployments.ensemble.model import START_FIRST, AllocationSpec, Ensemble, PortSpec
from deployments.models import Allocation, Deployment
from deployments.rules.states import ALLOCATION_TERMINAL, Desired
from deployments.rules.versions import DesiredAllocation
from deployments.versions.selectors import load_version_ensemble
from node.machines.rules.lending import predict_lenders
from node.machines.services.ledger import LedgerItem
from node.models import Volume
from node.volumes.person_keys import build_keeper_id

NO_CAPACITY: Final = "its machine has no capacity for both"
PORT: Final = "only one instance can hold its public port"
VOLUME: Final = "only one instance may write to its volume"


@dataclass(frozen=True, slots=True)
class PlacedInstance:
    """An instance on a machine, with the ports that its version asks for. `row`: it has been placed before."""

    key: str
    machine: UUID
    node: str
    spec: AllocationSpec
    ports: Sequence[PortSpec]
    row: Allocation | None = None

    @classmethod
    def from_spec(cls, key: str, machine: UUID, ensemble: Ensemble, node: str, name: str) -> PlacedInstance:
        """Return a new instance of an allocation."""
        ports = ensemble.nodes[node].ports_by_allocation.get(name, ())
        return cls(key, machine, node, ensemble.allocations[name], ports)

    @classmethod
    def from_row(cls, row: Allocation) -> PlacedInstance:
        """Return the instance of a row."""
        new = cls.from_spec(
            row.pk, row.node_id, load_version_ensemble(row.version_id), row.ensemble_node, row.name
        )
        return replace(new, row=row)

    @property
    def static_ports(self) -> tuple[int, ...]:
        """The public ports that it names. A number counts once, even with two protocols or addresses."""
        return tuple(dict.fromkeys(port.public for port in self.ports if port.public))

    @property
    def assigned_ports(self) -> dict[tuple[int, str], int]:
        """The public port that it has for each private one and protocol."""
        return {
            (binding.private, binding.protocol): binding.public
            for binding in (self.row.bindings if self.row else ())
        }

    @property
    def is_retired(self) -> bool:
        """Whether it is being stopped for good."""
        return self.row is not None and self.row.desired == Desired.RETIRE

    def shares_balancer(self, other: PlacedInstance) -> bool:
        """Say whether one load balancer holds the public ports of both."""
        same = (self.node, self.spec.service) == (other.node, other.spec.service)
        return same and self.spec.is_load_balanced and other.spec.is_load_balanced


class Neighbours:
    """The instances of a deployment that have not ended, while new ones are committed."""

    def __init__(
        self,
        deployment: Deployment,
        wanted: Mapping[str, DesiredAllocation],
        change: OutdatedInstances,
        *,
        first: bool = False,
    ) -> None:
        """`first`: the deployment has no instances yet."""
        self._deployment, self._wanted, self._change, self._first = deployment, wanted, change, first
        self._with_ports: list[PlacedInstance] = []

    @cached_property
    def _live(self) -> list[PlacedInstance]:
        if self._first:
            return []
        rows = self._deployment.instances.exclude(status__in=ALLOCATION_TERMINAL)
        return [PlacedInstance.from_row(row) for row in rows.order_by("-round")]

    @cached_property
    def _outdated(self) -> list[PlacedInstance]:
        keys = self._change.outdated
        return [instance for instance in self._live if instance.key in keys] if keys else []

    def build_ledger_item(self, new: PlacedInstance) -> LedgerItem:
        """Return the demand of an instance. It counts as a neighbour of those that follow."""
        deployment, name = self._deployment, new.spec.name
        same_name = [
            instance
            for instance in self._outdated
            if (instance.machine, instance.spec.name) == (new.machine, name)
        ]
        before = [instance for instance in same_name if not instance.is_retired]
        sharing = list(self._iter_port_sharers(new)) if new.ports else []
        self._with_ports += [new] if new.ports else []
        previous_ports: dict[tuple[int, str], int] = {}
        # Its own ports come first: a copy that began alone has others than the load balancer of the later ones.
        for instance in (
            *same_name,
            new,
            *(instance for instance in sharing if instance.shares_balancer(new)),
            *self._iter_renamed(new),
        ):
            previous_ports = instance.assigned_ports | previous_ports
        dynamic_ports = [port for port in new.ports if not port.public]
        former = tuple(previous_ports.get((port.private, port.protocol), 0) for port in dynamic_ports)
        # The same owner, names and port inside lead to the same public port, also in a later deployment.
        holder = new.spec.service if new.spec.is_load_balanced else name
        port_key = (
            build_keeper_id(deployment.owner.did, deployment.person),
            deployment.name,
            new.node,
            holder,
        )
        return LedgerItem(
            allocation_id=new.key,
            resources=derive_bid_resources(new.spec),
            static_ports=new.static_ports,
            dynamic_ports=len(dynamic_ports),
            own=not deployment.site,
            port_names=tuple(
                "\0".join((*port_key, f"{port.private}/{port.protocol}")) for port in dynamic_ports
            ),
            former_ports=former,
            former_gpus=new.row.resources.gpus if new.row else (),
            shares=frozenset(instance.key for instance in sharing),
            replaces=frozenset(instance.key for instance in before),
            follows=frozenset(instance.key for instance in same_name if instance.is_retired),
            beside=not (before and self._wanted[name].gap(back=self._change.back))
            and not any(
                self._explain_conflict(instance, new, (*new.static_ports, *former), ()) for instance in before
            ),
        )

    def _iter_port_sharers(self, new: PlacedInstance) -> Iterator[PlacedInstance]:
        """Yield those that may have its ports: by their load balancer, or with another protocol or address."""
        for instance in (*self._live, *self._with_ports):
            if instance.key != new.key and (instance.machine, instance.node) == (new.machine, new.node):
                staying = instance.key not in self._change.outdated
                if instance.shares_balancer(new) or (
                    staying and not set(instance.static_ports).isdisjoint(new.static_ports)
                ):
                    yield instance

    def _iter_renamed(self, new: PlacedInstance) -> Iterator[PlacedInstance]:
        """Yield the dropped instances of the same service. Its copies have other names than it had alone."""
        for instance in self._outdated if new.spec.is_load_balanced else ():
            if (instance.machine, instance.spec.service) == (new.machine, new.spec.service):
                yield instance

    def list_blockers(
        self, new: PlacedInstance, ports: Iterable[int], lenders: Collection[str]
    ) -> tuple[list[str], str]:
        """Return the allocations whose outdated instances have to end before one with these grants starts, and why."""
        on_machine, public = (
            (instance for instance in self._outdated if instance.machine == new.machine),
            tuple(ports),
        )
        reasons = {
            instance.spec.name: reason
            for instance in on_machine
            if (reason := self._explain_conflict(instance, new, public, lenders))
        }
        return sorted(reasons), reasons.get(new.spec.name) or next(iter(reasons.values()), "")

    def predict_blockers(
        self, new: Sequence[PlacedInstance], free: Mapping[str, int]
    ) -> list[tuple[list[str], str]]:
        """Return `list_blockers` for a machine's new instances, whose bid says what is `free` without the outdated."""
        items = [self.build_ledger_item(instance) for instance in new]
        old = {
            instance.key: instance.row.resources
            for instance in self._outdated
            if instance.row and instance.machine == new[0].machine
        }
        lenders = predict_lenders(items, old, free)
        return [
            self.list_blockers(
                instance, (*item.static_ports, *item.former_ports), lenders.get(instance.key, ())
            )
            for instance, item in zip(new, items, strict=True)
        ]

    def _explain_conflict(
        self, old: PlacedInstance, new: PlacedInstance, ports: Collection[int], lenders: Collection[str]
    ) -> str:
        assert old.row is not None
        if old.is_retired and old.spec.name == new.spec.name:
            return (
                ""  # the engine waits for that one anyway, and its name would also mean the one that serves
            )
        if any(port.public in ports for port in old.row.bindings) and not old.shares_balancer(new):
            return PORT
        if self._has_write_conflict(old.row, new.spec):
            return VOLUME
        return NO_CAPACITY if old.key in lenders else ""

    def _has_write_conflict(self, old: Allocation, new: AllocationSpec) -> bool:
        """Say whether both would write to a volume that nobody has meant them to share."""
        old_spec = old.parsed_spec
        common = _list_writable_volumes(old_spec) & _list_writable_volumes(new)
        if old.name != new.name:
            still = _list_writable_volumes(self._wanted[old.name].spec) if old.name in self._wanted else set()
            return old_spec.service != new.service and bool(common - still)
        if self._wanted[new.name].resolve_update_policy(back=self._change.back).order == START_FIRST:
            return False
        # Its node learns the unnamed volumes of an image at the first start. Another site tells them in its list.
        unnamed = Volume.objects.filter(
            node=old.node_id, deployment_key=old.deployment_id, allocation_name=old.name
        )
        has_unnamed = any(volume.unnamed for volume in old_spec.volumes) or (
            bool(old.node.site) and unnamed.exists()
        )
        return bool(common) or old.started_at is None or has_unnamed


def _list_writable_volumes(spec: AllocationSpec) -> set[str]:
    return {volume.src or volume.name for volume in spec.volumes if not volume.read_only}
