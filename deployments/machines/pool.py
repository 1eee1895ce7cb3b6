"""Reads the pool: the room on this site's machines, and the sums over all sites."""

from collections.abc import Sequence
from datetime import datetime

from django.db.models import OuterRef, QuerySet, Subquery
from django.utils import timezone

from capabilities.models import Identity
from deployments.bids.services.bid_terms import count_gpu_kinds
from deployments.machines.messages import (
    PoolGpus,
    PoolMachine,
    PoolRequest,
    PoolResponse,
    PoolSite,
    PoolTotals,
)
from node.hosts.rules.lease import get_own_leader_term
from node.hosts.selectors import get_leader_node
from node.machines.rules.gpu_state import find_gpu_states
from node.machines.rules.hardware import GpuUse, GpuUseDocument
from node.machines.services.balance import build_ledger_account
from node.models import Node, UsageSample
from node.profile.rules.preferences import is_interruptible
from node.selectors import get_own_site_name, nodes_visible_to, read_row_resources
from node.workers.selectors import compute_node_state, find_absence_start


def build_machine_pool(
    identity: Identity, request: PoolRequest, lenders: Sequence[PoolSite] = (), own_only: str = ""
) -> PoolResponse:
    """Return this site's machines and those of the `lenders`, as far as the request wants them."""
    sites = [
        PoolSite(name=get_own_site_name(), machines=list_own_machines(nodes_visible_to(identity))),
        *lenders,
    ]
    totals = _sum_pool_capacity(sites)
    if request.filters:
        for site in sites:
            site.machines = list(filter(request.matches, site.machines))
        sites = [site for site in sites if site.machines]
    return PoolResponse(sites=sites, totals=totals, own_only=own_only)


def list_own_machines(rows: QuerySet[Node]) -> list[PoolMachine]:
    """Return the state and the room of these nodes of this site, with a fixed number of queries."""
    now = timezone.now()
    samples = UsageSample.objects.filter(node=OuterRef("pk")).order_by("-at")
    sampled = rows.annotate(sampled_gpus=Subquery(samples.values("gpus")[:1]))
    nodes = list(sampled.select_related("onboarding").prefetch_related("reservations").order_by("name"))
    host = (
        get_leader_node()
        if get_own_leader_term()
        else min(nodes, key=lambda node: (node.created_at, node.pk), default=None)
    )
    return [_build_own_machine(node, node.sampled_gpus or (), now, is_host=node == host) for node in nodes]


def _build_own_machine(
    node: Node, sampled_gpus: Sequence[GpuUseDocument], now: datetime, *, is_host: bool
) -> PoolMachine:
    machine = PoolMachine(
        name=node.name,
        peer_id=node.peer_id,
        node_id=str(node.pk),
        state=compute_node_state(node, now),
        away_since=find_absence_start(node, now),
        is_host=is_host,
        interruptible=is_interruptible(node.preferences),
    )
    if hasattr(node, "onboarding"):
        offered, held = (
            read_row_resources(node.onboarding, node),
            build_ledger_account(node.reservations.all(), now).compute_peak_held(),
        )
        machine.centicores, machine.memory_bytes = offered.cpu_centicores, offered.ram_bytes
        machine.centicores_free = max(0, offered.cpu_centicores - held.cpu_centicores)
        machine.memory_free_bytes = max(0, offered.ram_bytes - held.ram_bytes)
        uses = map(GpuUse.parse, sampled_gpus)
        states = find_gpu_states(offered.gpus, uses, held.gpus, node.onboarding.gpu_faults)
        machine.gpus = [PoolGpus(**kind._asdict()) for kind in count_gpu_kinds(states)]
        if machine.state == "ready" and not (machine.centicores_free and machine.memory_free_bytes):
            machine.state = "full"
    return machine


def _sum_pool_capacity(sites: Sequence[PoolSite]) -> PoolTotals:
    present = [
        machine
        for site in sites
        if site.current
        for machine in site.machines
        if machine.state in ("ready", "full")
    ]
    ready = [machine for machine in present if machine.state == "ready"]
    cores = [machine.centicores_free or 0 for machine in ready]
    memory = [machine.memory_free_bytes or 0 for machine in ready]
    return PoolTotals(
        gpus_free=sum(machine.gpus_free for machine in ready),
        gpus=sum(kind.offered for machine in present for kind in machine.gpus),
        centicores_free=sum(cores),
        centicores_most=max(cores, default=0),
        memory_free_bytes=sum(memory),
        memory_most_bytes=max(memory, default=0),
    )
