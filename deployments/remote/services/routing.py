"""Routing of messages to an allocation: to the site that runs it, and there to a behavior of that site.

The original addresses allocations as actors (`/dms/allocation/...`, `/dms/actor/healthcheck`). Such a message is
translated to a behavior below the path of the ensemble, so an orchestrator needs only the right to that path.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final
from urllib.parse import urlsplit

from capabilities.config.numbers import NUMBERS
from capabilities.rules.hosts import is_loopback_host
from capabilities.rules.refusal import Refusal
from deployments.models import Allocation, Deployment, Job, Part
from deployments.remote.allocation_messages import OfAllocation
from deployments.rules.paths import build_allocation_path, build_ensemble_path
from deployments.selectors import build_instance_id_filter
from deployments.statements.absences import SiteAgreementEnded
from node.actors.rules.envelope import Payload
from node.models import Node, Peer
from node.peers.exclusions import is_agreement_end
from node.peers.rules.addresses import append_certificate_pin
from node.peers.rules.delivery import RefusedThere, Unreachable
from node.peers.rules.multiaddr import get_transport_name, is_multiaddr
from node.peers.selectors.names import get_site_name
from node.peers.services.sending import Destination, build_peer_destination, invoke_peer


@dataclass(frozen=True, slots=True)
class RoutedResponse:
    """The answer of a site, and its addresses for a stream, in the form for transports. libp2p has none."""

    payload: Mapping[str, Any]
    places: tuple[str, ...]


def load_allocation_site(allocation: Allocation) -> str:
    """Return the DID of the site that runs an allocation; empty for this site."""
    site = Node.known.filter(pk=allocation.node_id).values_list("site", flat=True).first()
    return site or ""


def resolve_reported_host(site: str, reported_host: str) -> str:
    """Return the host at which the public ports of another site are reached from here; empty if that is not known.

    A site that reports its loopback address means its own machine, so the host of its URL takes that place.
    """
    host = reported_host.replace("\x00", "")[:255]
    if not is_loopback_host(host):
        return host
    address = Peer.objects.filter(did=site).values_list("used_address", flat=True).first() or ""
    if get_transport_name(address) != "https":
        return ""
    return urlsplit(address).hostname or ""


def build_instance_reference(allocation: Allocation, agreement: Part | Job) -> OfAllocation:
    """Return the members with which a message names an instance of a part or job."""
    return OfAllocation(epoch=agreement.epoch, alloc_name=f"{allocation}~{allocation.round}")


def route_to_allocation(
    allocation: Allocation,
    action: str,
    payload: Mapping[str, object],
    *,
    timeout_s: float = NUMBERS.stream_open_timeout_s,
) -> RoutedResponse:
    """Send a request to the site that runs the allocation; try each of its addresses twice.

    Raise Refusal if the site never had a part of the deployment, RefusedThere if it refuses, and Unreachable if it
    does not answer within `timeout_s` seconds.
    """
    site = load_allocation_site(allocation)
    part = Part.objects.filter(deployment=allocation.deployment_id, site=site).first()
    if part is None:
        raise Refusal("not_found", f"{get_site_name(site)} never had {allocation.name}", status=404)
    request = build_instance_reference(allocation, part).wire() | dict(payload)
    path = build_allocation_path(allocation.deployment_id, action)
    return route_to_site(site, path, request, timeout_s=timeout_s)


def route_to_site(
    site: str, behavior: str, request: Payload, *, timeout_s: float = NUMBERS.stream_open_timeout_s
) -> RoutedResponse:
    """Send a request to a site; see `route_to_allocation`."""
    peer = Peer.objects.filter(did=site).first()
    if peer is None:
        raise Unreachable("address", f"{site} is no longer a known site")
    try:
        return route_to_destination(build_peer_destination(peer), behavior, request, timeout_s=timeout_s)
    except RefusedThere as refusal:
        if is_agreement_end(refusal):
            # In the other site's own words, "this site" means itself, and ours is only a DID.
            refusal.detail = str(SiteAgreementEnded(get_site_name(site), by_other_site=True))
            refusal.args = (refusal.detail,)
        raise


def route_to_destination(
    to: Destination, behavior: str, request: Payload, *, timeout_s: float
) -> RoutedResponse:
    """Send a request to the addresses of a site; see `route_to_allocation`."""
    response = invoke_peer(to, behavior, request, timeout_s=timeout_s, rounds=2)
    addresses = dict.fromkeys((response.address, *to.addresses))
    places = tuple(
        append_certificate_pin(address, to.certificate) for address in addresses if not is_multiaddr(address)
    )
    return RoutedResponse(response.payload if isinstance(response.payload, dict) else {}, places)


# Behaviors of allocations in jobs, as actors and below `/dms/ensemble/<id>/allocation/`.
JOB_BEHAVIORS: Final = {
    "/dms/allocation/start": "start",
    "/dms/allocation/restart": "restart",
    "/dms/allocation/shutdown": "shutdown",
    "/dms/allocation/stats": "stats",
    "/dms/allocation/logs": "logs",
    "/dms/actor/healthcheck": "health",
    "/dms/actor/healthcheck/register": "health/register",
}
# The behaviors of allocations that this site orchestrates, on any node.
OWN_INBOX: Final = "/dms/node/allocation/inbox/"
OWN_BEHAVIORS: Final = {name: f"{OWN_INBOX}{action}" for name, action in JOB_BEHAVIORS.items()} | {
    "/dms/allocation/restart": "/dms/node/allocation/restart",
    "/dms/allocation/shutdown": "/dms/node/allocation/stop",
}
# The behaviors of an ensemble's inbox, each with the member of the request that names the ensemble.
ENSEMBLE_BEHAVIORS: Final = {
    "/dms/node/deployment/status": "ID",
    "/dms/node/deployment/manifest": "ID",
    "/dms/node/deployment/info": "ID",
    "/dms/node/deployment/logs": "EnsembleID",
    "/dms/node/deployment/start": "ID",
    "/dms/node/deployment/shutdown": "ID",
}


def resolve_ensemble_inbox(inbox: str, behavior: str, payload: Payload) -> tuple[str, Payload] | None:
    """Return the path and request for a message to an ensemble that this site orchestrates, None if it has none.

    The messages of its providers, below the ensemble's own path, stay as they are.
    """
    if not Deployment.objects.filter(pk=inbox, site="").exists():
        return None
    request = dict(payload) if isinstance(payload, Mapping) else {}
    if behavior.startswith(f"{build_ensemble_path(inbox)}/"):
        return behavior, request
    field = ENSEMBLE_BEHAVIORS.get(behavior)
    if field is None:
        raise _build_unknown_behavior_refusal("ensemble", behavior, ENSEMBLE_BEHAVIORS)
    return behavior, request | {field: inbox}


def resolve_allocation_inbox(inbox: str, behavior: str, payload: Payload) -> tuple[str, Payload] | None:
    """Return the path and request for a message to an allocation, None if there is no such allocation.

    A message without an `Epoch` gets the one of the job.
    """
    row = (
        Allocation.objects.filter(build_instance_id_filter(inbox))
        .only("deployment", "ensemble_node", "name", "round")
        .first()
    )
    if row is None:
        return None
    request = dict(payload) if isinstance(payload, Mapping) else {}
    job = Job.objects.filter(pk=row.deployment_id).first()
    behaviors = OWN_BEHAVIORS if job is None else JOB_BEHAVIORS
    target = behaviors.get(behavior)
    if target is None:
        raise _build_unknown_behavior_refusal("allocation", behavior, behaviors)
    if job is not None:
        name = build_instance_reference(row, job).alloc_name
        return build_allocation_path(row.deployment_id, target), {"Epoch": job.epoch} | request | {
            "AllocName": name
        }
    if target.startswith(OWN_INBOX):
        return target, request | {"Epoch": 0, "AllocName": inbox}
    return target, {"ID": row.deployment_id, "AllocationName": str(row)}


def _build_unknown_behavior_refusal(kind: str, behavior: str, behaviors: Iterable[str]) -> Refusal:
    return Refusal(
        "unknown_behavior",
        f"this {kind} has no behavior {behavior[:255]}",
        status=404,
        hint=f"it has {', '.join(behaviors)}",
    )
