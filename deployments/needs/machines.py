"""The machines and other sites that pending work needs. Nobody is asked for bids, and load plays no part."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial

from capabilities.rules.snapshot import read_once
from deployments.models import Deployment
from deployments.needs.data import find_volume_homes, resolve_datasets
from deployments.needs.watching import Check, for_pending_work
from deployments.placement.bids.rules.request import Requested
from deployments.placement.bids.services.bidding import location_reasons
from deployments.placement.bids.services.preferences import OwnerPreferences
from deployments.placement.bids.services.rounds import sites_to_ask
from deployments.placement.consent.rules import Machines
from deployments.placement.consent.selectors import allowed_sites_for
from deployments.rules.confinement import allowances_missing
from deployments.rules.demand import Demand
from deployments.rules.states import Desired
from deployments.rules.versions import only
from deployments.spec.ensemble.document import ensemble_document
from deployments.waiting import Planned
from node.allowance.services import load_allowance_names
from node.machine.rules.ledger import LedgerView, build_empty_ledger_view, list_capacity_gaps
from node.machine.services.ledger import ledger
from node.models import Node, Peer
from node.peers.selectors.names import get_site_name


@dataclass(frozen=True, slots=True)
class Placement:
    """One ensemble node of pending work, with its bid request."""

    work: Planned
    name: str
    request: Requested


@for_pending_work
def find_machine_needs(work: Planned) -> Iterator[Check]:
    """Each ensemble node needs the machine with its containers or volumes, or else any that could run it."""
    placed_on = {}
    if isinstance(work.by, Deployment):
        instances = work.by.allocations.exclude(desired=Desired.RETIRE)
        placed_on = dict(instances.values_list("ensemble_node", "node__peer_id"))
    for name, homes in find_volume_homes(work).items():
        placement = Placement(work, name, Requested.of(work.ensemble, [name]))
        peer_id = placed_on.get(name) or homes.peer
        home = Node.known.filter(peer_id=peer_id).first() if peer_id else None
        if home and home.site:
            yield partial(_check_site, placement, home.site, get_site_name(home.site))
            continue
        candidates = [home] if home else [node for node, _ in _read_offers().values() if not peer_id]
        if able := [node for node in candidates if not _check_machine(placement, node)]:
            yield partial(_check_any_machine, placement, able)
            yield partial(_check_drain, able)
        elif home is None:
            yield partial(_check_any_site, placement)


@read_once
def _read_offers() -> dict[str, tuple[Node, LedgerView]]:
    """Return this site's onboarded machines by their peer ids, each with its ledger as if nothing ran."""
    nodes = Node.objects.filter(onboarding__isnull=False)
    return {node.peer_id: (node, build_empty_ledger_view(ledger(node))) for node in nodes}


def _check_machine(placement: Placement, machine: Node) -> str:
    if machine.peer_id not in _read_offers():
        return f"{machine.name} offers nothing any more"
    node, offer = _read_offers()[machine.peer_id]
    owner, ensemble, requested = placement.work.by.owner, placement.work.ensemble, placement.request.nodes[0]
    document = ensemble_document(only(ensemble, ensemble.nodes[placement.name].allocations))
    if missing := allowances_missing(document, load_allowance_names(node, owner)):
        return f"it needs the allowance {', '.join(missing)} on {node.name}"
    reasons = (
        *list_capacity_gaps(offer, Demand(requested.parts).items()),
        *location_reasons(node, requested.name, requested.location),
        *OwnerPreferences(node, owner, placement.request, empty=True).reasons(requested),
    )
    return f"{node.name} cannot run it: {reasons[0].message}" if reasons else ""


def _check_any_machine(placement: Placement, machines: list[Node]) -> str:
    problems = [_check_machine(placement, machine) for machine in machines]
    return problems[0] if all(problems) else ""


def _check_drain(machines: list[Node]) -> str:
    offers = _read_offers()
    offered = [offers[machine.peer_id][0] for machine in machines if machine.peer_id in offers]
    if offered and all(node.draining_at for node in offered):
        return f"it cannot start on {offered[0].name} during the drain"
    return ""


def _check_site(placement: Placement, did: str, name: str) -> str:
    asked, _ = sites_to_ask(placement.request)
    if did not in asked or Peer.objects.filter(did=did).exclude(blocked_at=None).exists():
        return f"it runs at {name}, which this site can no longer use"
    row = type(placement.work.by).objects.get(pk=placement.work.by.pk)  # it may have another team by now
    allowed = allowed_sites_for(
        row.owner, Machines(row.machines), row.team_id, resolve_datasets(placement.work)
    )
    if allowed.allows(did):
        return ""
    return f"it runs at {name}, but {allowed.own_only or f'{row.owner} does not accept that site'}"


def _check_any_site(placement: Placement) -> str:
    asked, _ = sites_to_ask(placement.request)
    if all(_check_site(placement, did, did) for did in asked):
        return "no machine of this site can run it, and it may use no other site"
    return ""
