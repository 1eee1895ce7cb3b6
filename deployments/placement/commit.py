"""Commits on this site's nodes: the resources and ports of all allocations, or none."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from types import MappingProxyType

from django.db.models import Max
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from deployments.allowances.rights import assign_container_rights
from deployments.bids.rules.request import (
    list_static_ports,
    sum_node_resources,
    to_ledger_resources,
)
from deployments.bids.rules.signed import BidTerms
from deployments.bids.services.job_packages import find_array_pins
from deployments.bids.services.predecessors import (
    NO_OUTDATED_INSTANCES,
    OutdatedInstances,
    build_deployment_claimant,
)
from deployments.code.uploads import find_uploaded_pins
from deployments.costs.rules.tariff import Tariff, compute_tariff, derive_bid_rates
from deployments.ensemble.graph import compute_start_levels
from deployments.ensemble.manifest import format_allocation_id
from deployments.ensemble.model import COMPLETED, Ensemble, NodeSpec
from deployments.formats.answers import GivenPort
from deployments.models import LOCK_ORDER, Allocation, Contract, Deployment, JobShell
from deployments.placement.neighbours import Neighbours, PlacedInstance
from deployments.rules import states
from deployments.rules.container_rights import ContainerRights
from deployments.rules.pins import dump_pins
from deployments.rules.ports import close_ports
from deployments.rules.runtime import compute_runtime_limits
from deployments.rules.states import Desired, Resume
from deployments.versions.selectors import (
    load_scaled_ensemble,
    load_version_allocations,
    load_version_ensemble,
)
from node.allowances.rules import PUBLIC_PORTS
from node.allowances.services import load_allowance_names
from node.machines.rules.hardware import UsageDocument
from node.machines.services.ledger import LedgerGrant, LedgerItem, commit, lock_all_ledgers
from node.models import Node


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
    `spare`: they are a standby. `terms` has the bid of each ensemble node that runs for or on another site.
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
                owner_id=deployment.owner_id,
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
    """Close the ports of another site's instance, unless the node's owner has allowed them."""
    if ports and row.deployment.site and PUBLIC_PORTS not in load_allowance_names(row.node, row.owner):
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
