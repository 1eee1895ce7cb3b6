"""Commits the resources and ports of all allocations or none, and finds the neighbours of a new instance."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import cached_property
from types import MappingProxyType
from typing import Final
from uuid import UUID

from django.db.models import Max
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from deployments.allowances.rights import assign_container_rights
from deployments.bids.rules.request import (
    derive_bid_resources,
    list_static_ports,
    sum_node_resources,
    to_ledger_resources,
)
from deployments.bids.rules.signed import BidTerms
from deployments.bids.services.constraints import find_array_pins
from deployments.bids.services.predecessors import (
    NO_OUTDATED_INSTANCES,
    OutdatedInstances,
    build_deployment_claimant,
)
from deployments.code.uploads import find_uploaded_pins
from deployments.costs.rules.tariff import Tariff, compute_tariff, derive_bid_rates
from deployments.ensemble.graph import compute_start_levels
from deployments.ensemble.manifest import format_allocation_id
from deployments.ensemble.model import COMPLETED, START_FIRST, AllocationSpec, Ensemble, NodeSpec, PortSpec
from deployments.formats.answers import GivenPort
from deployments.models import LOCK_ORDER, Allocation, Contract, Deployment, JobShell
from deployments.rules import states
from deployments.rules.container_rights import ContainerRights
from deployments.rules.demand import compute_runtime_limits
from deployments.rules.pins import dump_pins
from deployments.rules.ports import close_ports
from deployments.rules.states import ALLOCATION_TERMINAL, Desired, Resume
from deployments.rules.versions import DesiredAllocation
from deployments.versions.selectors import (
    load_scaled_ensemble,
    load_version_allocations,
    load_version_ensemble,
)
from node.allowances.rules import PUBLIC_PORTS
from node.allowances.services import load_allowance_names
from node.machines.rules.hardware import UsageDocument
from node.machines.rules.succession import predict_lenders
from node.machines.services.ledger import LedgerGrant, LedgerItem, commit, lock_all_ledgers
from node.models import Node, Volume
from node.volumes.person_keys import build_keeper_id

NO_CAPACITY: Final = "its machine has no capacity for both"
PORT: Final = "only one instance can hold its public port"
VOLUME: Final = "only one instance may write to its volume"


def commit_placement(
    deployment: Deployment,
    ensemble: Ensemble,
    providers: Mapping[str, Node],
    usage: UsageDocument | None,
    *,
    attempts: Mapping[str, int] = MappingProxyType({}),
    change: OutdatedInstances = NO_OUTDATED_INSTANCES,
    spare: bool = False,
    terms: Mapping[str, BidTerms] = MappingProxyType({}),
) -> list[Allocation]:
    """Store the instances that a round has placed, and commit resources and ports for those of this site.

    `providers` has the node of each ensemble node, and `attempts` how often allocations were started on other sites.
    `spare`: they are a standby. `terms` has the bid of each ensemble node that runs for a guest or on another site.
    Raise Refusal with every reason if one commit fails.
    """
    keys = _load_instance_keys(deployment)
    wanted = load_version_allocations(deployment.version_id) if change.outdated else {}
    neighbours = Neighbours(deployment, wanted, change, first=not keys.attempts)
    placed: dict[str, PlacedInstance] = {}
    items: dict[Node, list[LedgerItem]] = {}
    for node_name, node in providers.items():
        for name in () if node.site else ensemble.nodes[node_name].allocations:
            placed[name] = PlacedInstance.from_spec(
                keys.build_key(node_name, name), node.pk, ensemble, node_name, name
            )
            items.setdefault(node, []).append(neighbours.build_ledger_item(placed[name]))
    granted = _commit(deployment, items, usage, _compute_commit_expiry(deployment), change.outdated)
    depth, limits = compute_start_levels(ensemble), compute_runtime_limits(ensemble)
    promised = {
        providers[name]: ContainerRights.ALLOWED
        for name, bid_terms in terms.items()
        if bid_terms.default_rights
    }
    rights = promised | assign_container_rights(deployment, providers.values())
    priced = _assign_tariffs(deployment, ensemble, terms)
    rows = []
    for node_name, node in providers.items():
        for name in ensemble.nodes[node_name].allocations:
            spec, key = ensemble.allocations[name], keys.build_key(node_name, name)
            grant = granted.get(key)
            row = Allocation(
                id=key,
                deployment=deployment,
                version_id=deployment.version_id,
                round=deployment.attempt,
                current=name not in keys.attempts and not spare,
                spare=spare,
                desired=Desired.HOLD,
                leased=bool(node.site or deployment.site),
                # Lost attempts may have logs under their numbers, so the new ones continue the count.
                attempt=max(keys.attempts.get(name, 0), attempts.get(name, 0)),
                owner=deployment.owner,
                node=node,
                ensemble_node=node_name,
                name=name,
                type=spec.type,
                executor=spec.executor,
                spec=spec.document(),
                granted=(grant.resources if grant else to_ledger_resources(spec.resources)).document(),
                rights=rights.get(node, ContainerRights.TIGHT),
                max_duration_s=limits.get(name) if grant else None,
                level=depth[name],
                awaited_to_end=spec.ready_when == COMPLETED,
                dns_name=spec.dns_name,
            )
            if grant:
                row.ports = _restrict_guest_ports(
                    row, assign_ports(ensemble.nodes[node_name], name, grant.ports)
                )
            if spec.results and not deployment.site:
                _plan_resume(deployment, row)
            if spec.workload.python and deployment.is_array_task:
                row.pins = find_array_pins(deployment, name)
            elif spec.workload.python and deployment.is_shell:
                row.pins = (
                    JobShell.objects.filter(deployment=deployment).values_list("job__pins", flat=True).first()
                )
            if spec.workload.python and not (row.pins or deployment.site):
                row.pins = dump_pins(find_uploaded_pins(deployment.owner, spec.workload))
            if name in priced:
                row.contract, row.tariff = priced[name][0], priced[name][1].document()
            if grant:
                row.blocked_by, row.blocked_reason = neighbours.list_blockers(
                    placed[name], grant.ports, grant.lenders
                )
            rows.append(row)
    return Allocation.objects.bulk_create(rows)


def _plan_resume(deployment: Deployment, row: Allocation) -> None:
    """Set how a new instance of this site's deployment continues with its results."""
    wanted = load_version_allocations(deployment.version_id)[row.name]
    if not wanted.resumes_from_results:
        return
    is_unattended = row.node.site and wanted.independent and not deployment.is_array_task
    row.resume = Resume.UNATTENDED if is_unattended else Resume.ON_NODE
    if row.current:
        row.checkpoint = (deployment.first_checkpoints or {}).get(row.name)


def _assign_tariffs(
    deployment: Deployment, ensemble: Ensemble, terms: Mapping[str, BidTerms]
) -> dict[str, tuple[Contract | None, Tariff]]:
    """Return for each allocation with a bid the contract and the price that its instance keeps until its end."""
    contracts = Contract.objects.in_bulk({bid.contract for bid in terms.values()} - {""})
    tariffs = {}
    for node_name, bid in terms.items():
        spec, contract = ensemble.nodes[node_name], contracts.get(bid.contract)
        rates = derive_bid_rates(bid.price, bid.rates, sum_node_resources(spec, ensemble))
        payment = contract.paper.terms.payment_details if contract else None
        # An update places only some allocations of an ensemble node.
        shares = len(load_scaled_ensemble(deployment).nodes[node_name].allocations)
        for name in spec.allocations:
            tariffs[name] = (
                contract,
                compute_tariff(
                    rates, payment, to_ledger_resources(ensemble.allocations[name].resources), shares
                ),
            )
    return tariffs


@dataclass(frozen=True, slots=True)
class InstanceKeys:
    """Gives keys to the instances of a round. `attempts` has the allocations that had instances before."""

    deployment: Deployment
    attempts: Mapping[str, int]

    def build_key(self, node: str, name: str) -> str:
        """Return the key of a new instance. The first one of an allocation has its id."""
        key = format_allocation_id(self.deployment.pk, node, name)
        return f"{key}~{self.deployment.attempt}" if name in self.attempts else key


def _load_instance_keys(deployment: Deployment) -> InstanceKeys:
    earlier = deployment.instances.order_by().values_list("name").annotate(Max("attempt"))
    return InstanceKeys(deployment, dict(earlier) if deployment.attempt > 1 or deployment.site else {})


def lock_for_commits(deployments: Sequence[Deployment]) -> None:
    """Take the locks of a commit in their order, before locked deployments release lines or commit a second time.

    Otherwise they would wait for a ledger with rows in their hand for which the holder of that ledger may wait.
    """
    predecessors = [key for deployment in deployments for key in deployment.predecessors]
    before = Deployment.objects.filter(pk__in=predecessors).order_by(*LOCK_ORDER)
    owners = Identity.objects.filter(pk__in={deployment.owner_id for deployment in deployments}).order_by(
        "pk"
    )
    for rows in (before, owners):
        list(rows.select_for_update(no_key=True).values_list("pk", flat=True))
    lock_all_ledgers()


def recommit_instances(deployment: Deployment, rows: Sequence[Allocation]) -> None:
    """Commit what ended instances need, each on the node where it was, and store what they got.

    Raise Refusal with every reason if a node has no room for them.
    """
    granted = _commit_rows(deployment, rows, _compute_commit_expiry(deployment)) if rows else {}
    for row in rows:
        grant = granted[row.pk]
        row.ports = assign_local_ports(row, grant.ports)
        row.granted = grant.resources.document()
        Allocation.objects.filter(pk=row.pk).update(ports=row.ports, granted=row.granted)


def extend_commits(deployment: Deployment, rows: Sequence[Allocation], now: datetime) -> None:
    """Extend the commits of a job's instances, whose orchestrator has gone on, beyond its deadline."""
    _commit_rows(
        deployment, rows, max(now, deployment.deadline_at) + timedelta(seconds=NUMBERS.commit_lifetime_s)
    )


def _commit_rows(
    deployment: Deployment, rows: Iterable[Allocation], until: datetime
) -> dict[str, LedgerGrant]:
    items: dict[Node, list[LedgerItem]] = {}
    neighbours = Neighbours(deployment, {}, NO_OUTDATED_INSTANCES)
    for row in rows:
        items.setdefault(row.node, []).append(neighbours.build_ledger_item(PlacedInstance.from_row(row)))
    return _commit(deployment, items, None, until)


def _commit(
    deployment: Deployment,
    items: Mapping[Node, Sequence[LedgerItem]],
    usage: UsageDocument | None,
    until: datetime,
    outdated: frozenset[str] = frozenset(),
) -> dict[str, LedgerGrant]:
    """Write the ledgers' lines, which expire at `until`; a repeated call renews them."""
    granted: dict[str, LedgerGrant] = {}
    predecessors = build_deployment_claimant(deployment, outdated).predecessors
    # Lock the nodes in a fixed order, so that two deployments cannot deadlock.
    for node in sorted(items, key=lambda row: row.pk):
        granted |= commit(
            node,
            deployment_id=deployment.pk,
            owner=deployment.owner,
            items=items[node],
            expires_at=until,
            usage=usage if node.pk == deployment.orchestrator_id else None,
            predecessors=predecessors,
        )
    return granted


def _compute_commit_expiry(deployment: Deployment) -> datetime:
    """Return when the commit expires: later than the slowest start that the deadline allows."""
    now = timezone.now()
    last = now if deployment.site else max(now, compute_start_deadline(deployment, now))
    return last + timedelta(seconds=NUMBERS.commit_lifetime_s)


def compute_start_deadline(deployment: Deployment, now: datetime) -> datetime:
    """Return the time by which allocations committed now must run.

    After its launch, they get as much time as the whole deployment had at first.
    """
    if deployment.running_at is None and deployment.status != states.UPDATING:
        return deployment.deadline_at
    return now + timedelta(seconds=max(deployment.patience_s, NUMBERS.deployment_deadline_s))


def assign_local_ports(row: Allocation, granted: Iterable[int]) -> list[GivenPort]:
    """Return the ports of an instance on a node of this site."""
    spec = load_version_ensemble(row.version_id).nodes[row.ensemble_node]
    return _restrict_guest_ports(row, assign_ports(spec, row.name, granted))


def _restrict_guest_ports(row: Allocation, ports: list[GivenPort]) -> list[GivenPort]:
    """Close the ports of a guest's instance, unless the node's owner has allowed them."""
    if ports and row.owner.is_guest and PUBLIC_PORTS not in load_allowance_names(row.node, row.owner):
        return close_ports(ports)
    return ports


def assign_ports(spec: NodeSpec, name: str, granted: Iterable[int]) -> list[GivenPort]:
    """Return the ports of an allocation: those that it names, and granted ones where it names no number."""
    free = list(dict.fromkeys(granted))
    for public in list_static_ports(spec, name):
        free.remove(public)
    ports = spec.ports_by_allocation.get(name, ())
    free = [number for number in free if all(number != port.public for port in ports)]
    bindings = [
        GivenPort(public=port.public or free.pop(0), private=port.private, protocol=port.protocol)
        for port in ports
    ]
    return [
        binding | {"address": port.address} if port.address else binding
        for binding, port in zip(bindings, ports, strict=True)
    ]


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
            own=not deployment.owner.is_guest,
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
