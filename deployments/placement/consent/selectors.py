"""Reads where the work of a person may run, and which sites wait for their answer."""

from __future__ import annotations

from collections.abc import Iterable

from django.db.models import Q, QuerySet

from capabilities.models import Identity, Team
from capabilities.people.services import list_team_ids
from capabilities.rules.refusal import Refusal
from deployments.lifecycle.version.selectors import ensemble_in
from deployments.models import AcceptedSite, Allocation, Bid, Deployment, OwnMachinesRule, Secret
from deployments.placement.consent.rules import (
    CONSENT,
    OWN_ONLY,
    STAYS,
    AllowedSites,
    Machines,
    Offered,
    Stranger,
    consent_refusal,
    stranger_of,
)
from deployments.spec.ensemble.model import Ensemble
from deployments.spec.ensemble.secrets import names_in
from deployments.storage.dataset.selectors import staying_here
from node.capability.rules.money import parse_money_or_none
from node.models import Node
from node.peers.selectors.names import SiteNames

OFFERS_READ = 200


def allowed_sites_for(
    owner: Identity, machines: Machines, team_id: int | None = None, ensemble: Ensemble | None = None
) -> AllowedSites:
    """Return where a deployment of this owner may be placed. The strictest choice counts."""
    person = str(owner)
    if machines is Machines.OWN:
        return AllowedSites(person, f"{STAYS}, as was chosen for it")
    if ensemble is not None and (dataset := staying_here(owner, ensemble)):
        return AllowedSites(person, f"{STAYS}, because the dataset {dataset} must not go to lent machines")
    teams = [*list_team_ids(owner), *([team_id] if team_id else [])]
    rules = OwnMachinesRule.objects.filter(Q(identity=owner) | Q(team__in=teams))
    for rule in rules.select_related("team__organisation").order_by("pk"):
        if rule.team is None:
            return AllowedSites(person, f"{STAYS}, as {person} has chosen")
        if rule.team_id == team_id:
            return AllowedSites(person, f"{STAYS}, as the team {rule.team} has chosen")
        if ensemble is not None and _uses_secrets(owner, ensemble, rule.team):
            return AllowedSites(person, f"{STAYS}, as the team {rule.team} has chosen, whose secret it uses")
    return AllowedSites(person, accepted=None if machines is Machines.ANY else frozenset(accepted_by(owner)))


def cannot_leave(owner: Identity, machines: Machines, team_id: int | None, ensemble: Ensemble) -> bool:
    """Say whether a choice of people or the ensemble itself keeps all of it on this site. A standby ignores `peer`."""
    own = set(Node.objects.values_list("peer_id", flat=True))
    tied = (node.restores or (node.peer in own and not node.redundancy) for node in ensemble.nodes.values())
    return all(tied) or bool(allowed_sites_for(owner, machines, team_id, ensemble).own_only)


def _uses_secrets(owner: Identity, ensemble: Ensemble, team: Team) -> bool:
    names = names_in(ensemble)
    # A person's own secret comes before a team's of the same name.
    names -= set(Secret.objects.filter(owner=owner, team=None).values_list("name", flat=True))
    shared = Secret.objects.filter(team=team).select_related("team__organisation").defer("sealed")
    return any(names & {one.name, one.full_name} for one in shared)


def allowed_sites_of(deployment: Deployment, ensemble: Ensemble | None = None) -> AllowedSites:
    """Return where a deployment may be placed now, with its wanted version or with this ensemble."""
    ensemble = ensemble or ensemble_in(deployment.version_id)
    return allowed_sites_for(deployment.owner, Machines(deployment.machines), deployment.team_id, ensemble)


def accepted_by(person: Identity) -> list[str]:
    """Return the DIDs of the sites that a person has accepted, the earliest first."""
    return list(AcceptedSite.objects.filter(identity=person).order_by("pk").values_list("site", flat=True))


def strangers_in(offers: Iterable[Offered], allowed: AllowedSites) -> list[Stranger]:
    """Return the sites of these offers that the person has yet to accept; none if accepting would not help."""
    open_ = [] if allowed.own_only else [one for one in offers if not allowed.allows(one.site)]
    names = SiteNames()
    return [stranger_of(site, names.name(site), open_) for site in dict.fromkeys(one.site for one in open_)]


def demand_allowed(allowed: AllowedSites, offers: Iterable[Offered], *, instead: str = "") -> None:
    """Raise Refusal unless the work may run on the sites of all these offers. `instead` says what else would work."""
    offers = list(offers)
    if allowed.own_only and (far := next((one for one in offers if one.site), None)):
        text = f"it would run at {SiteNames().name(far.site)}, but {allowed.own_only}"
        raise Refusal(OWN_ONLY, text, status=409, hint=instead)
    if strangers := strangers_in(offers, allowed):
        raise consent_refusal(allowed.person, strangers)


def offers_won(deployment: Deployment, rows: Iterable[Allocation]) -> list[Offered]:
    """Return the offers by which those of these instances were placed that are on other sites."""
    if not (far := [row for row in rows if row.node.site]):
        return []
    won = Bid.objects.filter(request__deployment=deployment, verdict=Bid.Verdict.WON)
    prices = {(one.subject, one.machine): one.price for one in reversed(_offers(won))}
    places = ((row.ensemble_node, row.node) for row in far)
    return [Offered(name, node.site, node.name, prices.get((name, node.name))) for name, node in places]


def awaited_by(deployment: Deployment) -> list[Stranger]:
    """Return the sites whose bids would give a deployment the place that it lacks, once its owner accepts them."""
    if not any(reason.get("check") == CONSENT for reason in deployment.reasons):
        return []
    last = deployment.bid_requests.filter(decided=True).order_by("-pk").values_list("pk", flat=True).first()
    return strangers_in(_withheld(Bid.objects.filter(request=last or 0)), allowed_sites_of(deployment))


def offered_to(person: Identity) -> list[Stranger]:
    """Return the sites that have lately bid for a person's work in vain, each with the price of its last bid."""
    offers = _withheld(Bid.objects.filter(request__deployment__owner=person))
    last = {one.site: one for one in reversed(offers)}
    return strangers_in(last.values(), AllowedSites(accepted=frozenset(accepted_by(person))))


def _withheld(bids: QuerySet[Bid]) -> list[Offered]:
    return _offers(bids.filter(verdict=Bid.Verdict.REFUSED, reasons__0__check=CONSENT))


def _offers(bids: QuerySet[Bid]) -> list[Offered]:
    """Return the bids of other sites, the newest first."""
    rows = bids.exclude(node__site="").order_by("-pk")
    listed = rows.values_list("ensemble_node", "node__site", "node__name", "bid__Terms__Price")[:OFFERS_READ]
    return [Offered(subject, site, name, parse_money_or_none(price)) for subject, site, name, price in listed]
