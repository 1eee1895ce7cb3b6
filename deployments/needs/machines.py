"""The machines and other sites that pending work needs. Nobody is asked for bids, and load plays no part."""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

from capabilities.rules.snapshot import read_once
from deployments.bids.rules.request import RequestedEnsemble
from deployments.bids.services.bidding import list_location_mismatches
from deployments.bids.services.preferences import OwnerPreferences
from deployments.bids.services.rounds import select_sites_for_bids
from deployments.consent.selectors import resolve_allowed_sites
from deployments.ensemble.document import serialize_ensemble
from deployments.models import Deployment
from deployments.needs.data import find_volume_homes, resolve_datasets
from deployments.needs.watch import NeedCheck, for_pending_work
from deployments.rules.confinement import list_missing_allowances
from deployments.rules.consent import Machines
from deployments.rules.demand import Demand
from deployments.rules.states import Desired
from deployments.rules.versions import extract_allocations
from deployments.versions.pending_work import PlannedWork
from node.allowances.services import load_allowance_names
from node.machines.rules.ledger import LedgerView, build_empty_ledger_view, list_capacity_gaps
from node.machines.services.ledger import ledger
from node.models import Node, Peer
from node.peers.selectors.names import get_site_name


@dataclass(frozen=True, slots=True)
class PendingNode:
    """One ensemble node of pending work, with its bid request."""

    work: PlannedWork
    name: str
    request: RequestedEnsemble


@for_pending_work
def find_machine_needs(work: PlannedWork) -> Iterator[NeedCheck]:
    """Each ensemble node needs the machine with its containers or volumes, or else any that could run it."""
    placed_on = {}
    if isinstance(work.by, Deployment):
        instances = work.by.allocations.exclude(desired=Desired.RETIRE)
        placed_on = dict(instances.values_list("ensemble_node", "node__peer_id"))
    for name, homes in find_volume_homes(work).items():
        pending = PendingNode(work, name, RequestedEnsemble.from_ensemble(work.ensemble, [name]))
        peer_id = placed_on.get(name) or homes.peer
        home = Node.known.filter(peer_id=peer_id).first() if peer_id else None
        if home and home.site:
            yield partial(_check_site, pending, home.site, get_site_name(home.site))
            continue
        candidates = [home] if home else [node for node, _ in _read_offers().values() if not peer_id]
        if capable := [node for node in candidates if not _check_machine(pending, node)]:
            yield partial(_check_any_machine, pending, capable)
            yield partial(_check_drain, capable)
        elif home is None:
            yield partial(_check_any_site, pending)


@read_once
def _read_offers() -> dict[str, tuple[Node, LedgerView]]:
    """Return this site's onboarded machines by their peer ids, each with its ledger as if nothing ran."""
    nodes = Node.objects.filter(onboarding__isnull=False)
    return {node.peer_id: (node, build_empty_ledger_view(ledger(node))) for node in nodes}


def _check_machine(pending: PendingNode, machine: Node) -> str:
    if machine.peer_id not in _read_offers():
        return f"{machine.name} offers nothing any more"
    node, offer = _read_offers()[machine.peer_id]
    owner, ensemble, requested = pending.work.by.owner, pending.work.ensemble, pending.request.nodes[0]
    document = serialize_ensemble(extract_allocations(ensemble, ensemble.nodes[pending.name].allocations))
    if missing := list_missing_allowances(document, load_allowance_names(node, owner)):
        return f"it needs the allowance {', '.join(missing)} on {node.name}"
    reasons = (
        *list_capacity_gaps(offer, Demand(requested.parts).items()),
        *list_location_mismatches(node, requested.name, requested.location),
        *OwnerPreferences(node, owner, pending.request, empty=True).list_refusal_reasons(requested),
    )
    return f"{node.name} cannot run it: {reasons[0].message}" if reasons else ""


def _check_any_machine(pending: PendingNode, machines: list[Node]) -> str:
    problems = [_check_machine(pending, machine) for machine in machines]
    return problems[0] if all(problems) else ""


def _check_drain(machines: list[Node]) -> str:
    offers = _read_offers()
    offered = [offers[machine.peer_id][0] for machine in machines if machine.peer_id in offers]
    if offered and all(node.draining_at for node in offered):
        return f"it cannot start on {offered[0].name} during the drain"
    return ""


def _check_site(pending: PendingNode, did: str, name: str) -> str:
    target_sites, _ = select_sites_for_bids(pending.request)
    if did not in target_sites or Peer.objects.filter(did=did).exclude(blocked_at=None).exists():
        return f"it runs at {name}, which this site can no longer use"
    row = type(pending.work.by).objects.get(pk=pending.work.by.pk)  # it may have another team by now
    allowed = resolve_allowed_sites(
        row.owner, Machines(row.machines), row.team_id, resolve_datasets(pending.work)
    )
    if allowed.allows(did):
        return ""
    return f"it runs at {name}, but {allowed.own_only or f'{row.owner} does not accept that site'}"


def _check_any_site(pending: PendingNode) -> str:
    target_sites, _ = select_sites_for_bids(pending.request)
    if all(_check_site(pending, did, did) for did in target_sites):
        return "no machine of this site can run it, and it may use no other site"
    return ""
