"""Makes this node's part of a deployment's private network what its row says, and stores the node's report.

Whoever changes the row or the names on this node calls `follow`. The sweep mends routers, and reads their links.
"""

import logging
import socket
import time
from collections.abc import Iterator
from contextlib import suppress
from datetime import timedelta
from ipaddress import IPv4Address
from typing import Final

from django.conf import settings
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import hold_file_lock
from deployments.bids.services.bid_terms import resolve_public_hosts
from deployments.ensemble.workload.networks import Network
from deployments.firewall.selectors import compute_deployment_egress
from deployments.models import Router
from deployments.networks.rules.wire import NetworkPlan, Report, Way
from deployments.networks.services import record_router_report
from deployments.rules.states import ALLOCATION_TERMINAL, UNFINISHED
from deployments.versions.selectors import find_readable_ensemble
from node.models import Node
from node.selectors import get_local_node_ids
from workers.executors.base import Executor, ExecutorError, NetworkMembership
from workers.executors.registry import get_executors
from workers.probes.network import detect_outbound_address, detect_own_address

logger = logging.getLogger(__name__)
# It looks after the networks of virtual machines, too.
EXECUTOR: Final = "docker"
# A start goes on after `follow`, and its program looks names up at once. So one lost answer must not end the work.
TRIES: Final = 4


def list_member_deployments() -> list[str]:
    """Return the deployments of whose networks this node is a member, or still has a part."""
    wanted = Router.objects.filter(node=get_local_node_ids()[0]).values_list("deployment", flat=True)
    return sorted({*wanted, *_get_executor().list_joined_deployments()})


def report_network_changes(deployment_id: str) -> None:
    """Report the changed names of a deployment at once, so that they arrive before the news that an instance is up."""
    if Router.objects.filter(deployment=deployment_id, node=get_local_node_ids()[0]).exists():
        try:
            sync_membership(deployment_id)
        except OSError as error:  # a full disk must not prevent the stop that may free it
            logger.warning("the private network of %s: %s; trying again later", deployment_id, error)


def apply_pending_network_plan(deployment_id: str) -> None:
    """Carry out a plan that this node has not followed yet. It has the names of what a new instance has waited for."""
    router = Router.objects.filter(deployment=deployment_id, node=get_local_node_ids()[0]).first()
    if router and (
        router.parsed_report is None or router.parsed_report.generation < router.parsed_plan.generation
    ):
        report_network_changes(deployment_id)


def sync_membership(deployment_id: str) -> bool:
    """Join or leave the network of a deployment. Return whether a start may be waiting for the node's next report."""
    node_id, requested_at = get_local_node_ids()[0], time.monotonic()
    # Rows are read and reports stored in turn, or an older one could undo a newer one. Deployments share 16 locks.
    with hold_file_lock(settings.DMS_HOME.path("run", f"subnet-report-{deployment_id[:1]}.lock")):
        last, started_at, awaited = _LAST_SYNCS.get(deployment_id[:1], ("", 0.0, False))
        if last == deployment_id and started_at > requested_at:
            return awaited  # many instances start at once, and one turn has seen them all
        started_at = time.monotonic()
        rows = Router.objects.filter(
            deployment=deployment_id, node=node_id, deployment__status__in=UNFINISHED
        )
        router = rows.select_related("deployment", "node").first()
        for _ in range(TRIES):
            try:
                awaited = _join_or_leave(deployment_id, router)
            except ExecutorError as error:
                logger.warning("the private network of %s: %s; trying again", deployment_id, error.detail)
                if not error.transient:
                    return False
            else:
                _LAST_SYNCS[deployment_id[:1]] = deployment_id, started_at, awaited
                return awaited
        return router is not None and _is_recently_changed(router)


# The last turn under each lock: its deployment, when it began, and its result.
_LAST_SYNCS: dict[str, tuple[str, float, bool]] = {}


def _join_or_leave(deployment_id: str, router: Router | None) -> bool:
    executor = _get_executor()
    if router is None:
        if deployment_id in executor.list_joined_deployments():
            executor.leave_network(deployment_id)
        return False
    deployment, plan = router.deployment, router.parsed_plan
    membership = NetworkMembership(
        deployment_id=deployment_id,
        member_id=router.node.peer_id,
        plan=plan,
        networks=tuple(dict.fromkeys(_list_networks(router))),
        hosts=tuple(dict.fromkeys(_list_host_addresses(router.node))),
        guest=deployment.owner.is_guest,
        egress=compute_deployment_egress(deployment, router.node),
    )
    report = executor.join_network(membership)
    record_router_report(deployment_id, router.node_id, report)
    return _is_recently_changed(router) and _lacks_link(plan, report)


def _is_recently_changed(router: Router) -> bool:
    return timezone.now() - router.changed_at < timedelta(seconds=NUMBERS.subnet_eager_s)


def _get_executor() -> Executor:
    return get_executors(get_local_node_ids()[1])[EXECUTOR]


def _list_networks(router: Router) -> Iterator[Network]:
    """Yield the networks of the deployment's ensemble, and those of its older instances on this node."""
    deployment = router.deployment
    ensemble = find_readable_ensemble(deployment.version_id)
    local_instances = deployment.instances.filter(node=router.node_id).exclude(status__in=ALLOCATION_TERMINAL)
    older = (instance.parsed_spec for instance in local_instances.exclude(version=deployment.version_id))
    for spec in (*(ensemble.allocations.values() if ensemble else ()), *older):
        yield from (place.network for place in spec.workload.attachments)


def _list_host_addresses(node: Node) -> Iterator[IPv4Address]:
    """Yield the addresses at which other machines may reach this one: those that it names, and the one it has."""
    for host in filter(
        None, (resolve_public_hosts([node])[node.pk], detect_own_address(), detect_outbound_address())
    ):
        with suppress(OSError, UnicodeError):
            if not (address := IPv4Address(socket.gethostbyname(host))).is_loopback:
                yield address


def _lacks_link(plan: NetworkPlan, report: Report) -> bool:
    """Say whether the node has no link yet to another machine that has a router."""
    linked = {link.to for link in report.links if link.way is not Way.NONE}
    others = {member.id for member in plan.members if member.public_key and not member.via} - {report.member}
    return bool(report.public_key and others - linked)
