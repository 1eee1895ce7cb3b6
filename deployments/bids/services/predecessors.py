"""The predecessors of a deployment as the ledger needs them, and as bid requests name them to other sites."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

from django.db.models import OuterRef, Q, Subquery

from capabilities.models import Identity
from deployments.bids.rules.request import PREDECESSORS_MAX, OutdatedThere, RequestedEnsemble
from deployments.models import Allocation, AllocationSample, BidRequest, Deployment
from deployments.rules import states
from node.machines.rules.resources import Gpu, Resources
from node.machines.rules.succession import Claimant, LedgerHolder, Predecessors
from node.models import Peer
from node.volumes.person_keys import derive_person_key

OUTDATED: Final = "Outdated"


@dataclass(frozen=True, slots=True)
class OutdatedInstances:
    """The keys of a deployment's instances that give way to its new ones, and whether the update goes `back`."""

    outdated: frozenset[str] = frozenset()
    back: bool = False


NO_OUTDATED_INSTANCES: Final = OutdatedInstances()


def list_pending_predecessors(deployment: Deployment) -> list[str]:
    """Return the predecessors that a deployment has yet to replace. Once it runs, they are deployments like others."""
    return list(deployment.predecessors) if deployment.running_at is None else []


def build_deployment_claimant(deployment: Deployment, outdated: frozenset[str] = frozenset()) -> Claimant:
    """Return a deployment as one that seeks room, with the keys of its instances that give way."""
    return build_claimant(deployment.owner_id, deployment.pk, list_pending_predecessors(deployment), outdated)


def build_claimant(
    owner_id: int, deployment_id: str, predecessors: Collection[str], outdated: frozenset[str] = frozenset()
) -> Claimant:
    """Return the claimant with these predecessors and outdated instances, and the newest samples of what they use."""
    if not predecessors and not outdated:
        return Claimant(LedgerHolder(owner_id, deployment_id))
    newest = AllocationSample.objects.filter(allocation=OuterRef("pk"), attempt=OuterRef("attempt")).order_by(
        "-at"
    )
    lending = Q(deployment__in=predecessors) | Q(pk__in=outdated)
    running = Allocation.objects.filter(lending, status=Allocation.Status.RUNNING)
    samples = AllocationSample.objects.filter(pk__in=running.values(newest=Subquery(newest.values("pk")[:1])))
    in_use = {
        key: Resources(ram_bytes=ram_bytes, gpus=tuple(_iter_used_vram(granted or (), sampled)))
        for key, ram_bytes, sampled, granted in samples.values_list(
            "allocation_id", "ram_used_bytes", "gpus", "allocation__granted__gpus"
        )
    }
    return Claimant(
        LedgerHolder(owner_id, deployment_id), Predecessors(frozenset(predecessors), in_use, outdated)
    )


def account_for_own_instances(
    requested: RequestedEnsemble,
    owner_id: int,
    deployment_id: str,
    predecessors: Collection[str],
    outdated: frozenset[str],
) -> RequestedEnsemble:
    """Return the request of a deployment that may have instances here, of which the `outdated` ones give way."""
    rows = Allocation.objects.filter(deployment=deployment_id, owner=owner_id, node__site="").exclude(
        ports=[]
    )
    staying = rows.exclude(status__in=states.ALLOCATION_TERMINAL).exclude(pk__in=outdated)
    kept = frozenset(
        (row.node_id, row.ensemble_node, port.public)
        for row in staying.only("node", "ensemble_node", "ports")
        for port in row.bindings
    )
    return replace(
        requested, claimant=build_claimant(owner_id, deployment_id, predecessors, outdated), kept_ports=kept
    )


def _iter_used_vram(
    granted: Sequence[Mapping[str, Any]], sampled: Sequence[Mapping[str, Any]]
) -> Iterator[Gpu]:
    """Yield each granted GPU with the VRAM in use; with all that is granted where the driver does not tell."""
    used = {sample.get("index"): sample.get("vram_used_bytes") for sample in sampled}
    for gpu in map(Gpu.parse, granted):
        yield gpu if (size := used.get(gpu.index)) is None else replace(gpu, vram_bytes=size)


def build_predecessor_fields(owner: Identity, predecessors: Collection[str], peer: Peer) -> dict[str, Any]:
    """Return the members of a bid request that name the predecessors on one site; empty if it has none."""
    if not predecessors:
        return {}
    rows = Allocation.objects.filter(deployment__in=predecessors, owner=owner, node__site=peer.did)
    live_ids = rows.exclude(status__in=states.ALLOCATION_TERMINAL).values_list("deployment_id", flat=True)
    ids = sorted(set(live_ids))[:PREDECESSORS_MAX]
    return {"Predecessors": ids, "Person": derive_person_key(owner.did, peer.did)} if ids else {}


def build_outdated_field(outdated: Mapping[str, OutdatedThere], peer: Peer) -> dict[str, OutdatedThere]:
    """Return the member of a bid request that names the outdated instances on a site, if that has any."""
    return {OUTDATED: outdated[peer.did]} if peer.did in outdated else {}


def build_replacement_fields(request: BidRequest, peer: Peer) -> dict[str, Any]:
    """Return `build_predecessor_fields` and `build_outdated_field` for a bid request of this site.

    Gossip never has these members.
    """
    deployment, outdated = request.deployment, build_outdated_field(request.outdated, peer)
    if deployment is None or not (predecessors := list_pending_predecessors(deployment)):
        return outdated
    return build_predecessor_fields(deployment.owner, predecessors, peer) | outdated


def list_sites_with_predecessors(request: BidRequest, peers: Sequence[Peer]) -> set[str]:
    """Return the DIDs of those among `peers` for which a bid request of this site names what it replaces."""
    named = list_pending_predecessors(request.deployment) if request.deployment else []
    sites = {
        *Allocation.objects.filter(deployment__in=named).values_list("node__site", flat=True),
        *request.outdated,
    }
    return {peer.did for peer in peers if peer.did in sites and build_replacement_fields(request, peer)}


def verify_outdated_instances(request: BidRequest) -> OutdatedInstances:
    """Return the instances that a received request names as outdated, of the asking site's own job of that ensemble."""
    named: OutdatedThere | None = request.request.get(OUTDATED)
    if not named or not request.site:
        return NO_OUTDATED_INSTANCES
    rows = Allocation.objects.filter(deployment=request.ensemble_id, deployment__site=request.site)
    live = rows.exclude(status__in=states.ALLOCATION_TERMINAL).values_list("pk", "name", "round")
    names = set(named["Instances"])
    return OutdatedInstances(
        frozenset(key for key, name, number in live if f"{name}~{number}" in names), named["Back"]
    )


def verify_predecessors(request: BidRequest, person: str) -> list[str]:
    """Return the predecessors in a received request that are unfinished jobs of the same site and of this person.

    A job without a person was committed by a release that names none, and counts for everybody of its site.
    """
    named = request.request.get("Predecessors")
    if not named or not request.site:
        return []
    jobs = Deployment.objects.filter(pk__in=named, site=request.site, person__in={person, ""})
    unfinished = jobs.filter(status__in=states.UNFINISHED).exclude(pk=request.ensemble_id)
    return sorted(unfinished.values_list("pk", flat=True))
