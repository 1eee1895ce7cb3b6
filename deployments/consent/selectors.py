"""Reads where the work of a person may run, and which sites wait for their answer."""

from collections.abc import Iterable

from django.db.models import Q, QuerySet

from capabilities.models import Identity, Team
from capabilities.people.services import list_team_ids
from capabilities.rules.refusal import Refusal
from deployments.datasets.selectors import find_site_only_dataset
from deployments.ensemble.model import Ensemble
from deployments.ensemble.secrets import has_private_data, list_ensemble_secrets
from deployments.models import AcceptedSite, Allocation, Bid, Deployment, OwnMachinesRule, Secret
from deployments.rules.consent import (
    CONSENT,
    OWN_ONLY,
    OWN_ONLY_MESSAGE,
    AllowedSites,
    Machines,
    RemoteOffer,
    Stranger,
    build_consent_prompt,
    build_consent_refusal,
)
from deployments.versions.selectors import load_version_ensemble
from node.models import Node, Volume
from node.peers.selectors.machines import MachineNames, is_peer_id
from node.peers.selectors.names import SiteNames
from node.profile.rules.money import parse_money_or_none

OFFERS_READ = 200


def resolve_allowed_sites(
    owner: Identity,
    machines: Machines,
    team_id: int | None = None,
    ensemble: Ensemble | None = None,
    deployment_id: str = "",
) -> AllowedSites:
    """Return where work of this owner may be placed. The strictest choice counts.

    `deployment_id` is that of the work, once it is stored.
    """
    if reason := _explain_own_only(owner, machines, team_id, ensemble):
        return AllowedSites(str(owner), reason)
    if machines is Machines.ACCEPTED or ensemble is None:
        return AllowedSites(str(owner), accepted=frozenset(list_accepted_sites(owner)))
    if has_private_data(ensemble):
        sites = set[str]()
    elif not (sites := _list_sites_with_volumes(owner, deployment_id)):
        return AllowedSites(str(owner))
    return AllowedSites(
        str(owner), accepted=frozenset((*sites, *list_accepted_sites(owner), *list_named_sites(ensemble)))
    )


def _list_sites_with_volumes(owner: Identity, deployment_id: str) -> set[str]:
    """Return the sites with the volumes that a deployment's images declare, which a move takes along."""
    if not deployment_id:
        return set()
    return set(
        Volume.objects.filter(owner=owner, deployment_key=deployment_id).values_list("node__site", flat=True)
    )


def list_named_sites(ensemble: Ensemble) -> set[str]:
    """Return the sites that an ensemble names in `site` or in a `peer`, as `--on` does."""
    names = MachineNames()
    places = (
        names.find_place(peer) for peer in {node.peer for node in ensemble.nodes.values()} if is_peer_id(peer)
    )
    return {ensemble.site, *(place.site for place in places if place)} - {""}


def _explain_own_only(
    owner: Identity, machines: Machines, team_id: int | None, ensemble: Ensemble | None
) -> str:
    """Return why the work may use no other site, whatever is accepted; empty if it may."""
    if owner.is_guest:
        return f"{OWN_ONLY_MESSAGE}, because {owner} is a guest here"
    if machines is Machines.OWN:
        return f"{OWN_ONLY_MESSAGE}, as was chosen for it"
    if ensemble is not None and (dataset := find_site_only_dataset(owner, ensemble)):
        return f"{OWN_ONLY_MESSAGE}, because the dataset {dataset} must not go to lent machines"
    teams = [*list_team_ids(owner), *([team_id] if team_id else [])]
    rules = OwnMachinesRule.objects.filter(Q(identity=owner) | Q(team__in=teams))
    for rule in rules.select_related("team__organisation").order_by("pk"):
        if rule.team is None:
            return f"{OWN_ONLY_MESSAGE}, as {owner} has chosen"
        if rule.team_id == team_id:
            return f"{OWN_ONLY_MESSAGE}, as the team {rule.team} has chosen"
        if ensemble is not None and _uses_secrets(owner, ensemble, rule.team):
            return f"{OWN_ONLY_MESSAGE}, as the team {rule.team} has chosen, whose secret it uses"
    return ""


def is_confined_to_site(owner: Identity, machines: Machines, team_id: int | None, ensemble: Ensemble) -> bool:
    """Say whether a choice of people or the ensemble itself keeps all of it on this site. A standby ignores `peer`."""
    own = set(Node.objects.values_list("peer_id", flat=True))
    tied = (node.restores or (node.peer in own and not node.redundancy) for node in ensemble.nodes.values())
    return all(tied) or bool(_explain_own_only(owner, machines, team_id, ensemble))


def _uses_secrets(owner: Identity, ensemble: Ensemble, team: Team) -> bool:
    names = list_ensemble_secrets(ensemble)
    # A person's own secret comes before a team's of the same name.
    names -= set(Secret.objects.filter(owner=owner, team=None).values_list("name", flat=True))
    shared = Secret.objects.filter(team=team).select_related("team__organisation").defer("sealed")
    return any(names & {secret.name, secret.full_name} for secret in shared)


def resolve_deployment_sites(deployment: Deployment, ensemble: Ensemble | None = None) -> AllowedSites:
    """Return where a deployment may be placed now, with its wanted version or with this ensemble."""
    ensemble = ensemble or load_version_ensemble(deployment.version_id)
    return resolve_allowed_sites(
        deployment.owner, Machines(deployment.machines), deployment.team_id, ensemble, deployment.pk
    )


def list_accepted_sites(person: Identity) -> list[str]:
    """Return the DIDs of the sites that a person has accepted, the earliest first."""
    return list(AcceptedSite.objects.filter(identity=person).order_by("pk").values_list("site", flat=True))


def list_unaccepted_sites(offers: Iterable[RemoteOffer], allowed: AllowedSites) -> list[Stranger]:
    """Return the sites of these offers that the person has yet to accept; none if accepting would not help."""
    unaccepted = [] if allowed.own_only else [offer for offer in offers if not allowed.allows(offer.site)]
    names = SiteNames()
    return [
        build_consent_prompt(site, names.name(site), unaccepted)
        for site in dict.fromkeys(offer.site for offer in unaccepted)
    ]


def require_allowed_sites(allowed: AllowedSites, offers: Iterable[RemoteOffer], *, hint: str = "") -> None:
    """Raise Refusal unless the work may run on the sites of all these offers. `hint` says what else would work."""
    offers = list(offers)
    if allowed.own_only and (remote_offer := next((offer for offer in offers if offer.site), None)):
        text = f"it would run at {SiteNames().name(remote_offer.site)}, but {allowed.own_only}"
        raise Refusal(OWN_ONLY, text, status=409, hint=hint)
    if strangers := list_unaccepted_sites(offers, allowed):
        raise build_consent_refusal(allowed.person, strangers)


def list_won_remote_offers(deployment: Deployment, rows: Iterable[Allocation]) -> list[RemoteOffer]:
    """Return the offers by which those of these instances were placed that are on other sites."""
    if not (remote_instances := [row for row in rows if row.node.site]):
        return []
    won = Bid.objects.filter(request__deployment=deployment, verdict=Bid.Verdict.WON)
    prices = {(offer.subject, offer.machine): offer.price for offer in reversed(_load_remote_offers(won))}
    places = ((row.ensemble_node, row.node) for row in remote_instances)
    return [RemoteOffer(name, node.site, node.name, prices.get((name, node.name))) for name, node in places]


def list_sites_awaiting_consent(deployment: Deployment) -> list[Stranger]:
    """Return the sites whose bids would give a deployment the place that it lacks, once its owner accepts them."""
    if not any(reason.get("check") == CONSENT for reason in deployment.reasons):
        return []
    last = deployment.bid_requests.filter(decided=True).order_by("-pk").values_list("pk", flat=True).first()
    return list_unaccepted_sites(
        _load_withheld_offers(Bid.objects.filter(request=last or 0)), resolve_deployment_sites(deployment)
    )


def list_unaccepted_bidders(person: Identity) -> list[Stranger]:
    """Return the sites that have lately bid for a person's work in vain, each with the price of its last bid."""
    offers = _load_withheld_offers(Bid.objects.filter(request__deployment__owner=person))
    last = {offer.site: offer for offer in reversed(offers)}
    return list_unaccepted_sites(last.values(), AllowedSites(accepted=frozenset(list_accepted_sites(person))))


def _load_withheld_offers(bids: QuerySet[Bid]) -> list[RemoteOffer]:
    return _load_remote_offers(bids.filter(verdict=Bid.Verdict.REFUSED, reasons__0__check=CONSENT))


def _load_remote_offers(bids: QuerySet[Bid]) -> list[RemoteOffer]:
    """Return the bids of other sites, the newest first."""
    rows = bids.exclude(node__site="").order_by("-pk")
    values = rows.values_list("ensemble_node", "node__site", "node__name", "bid__Terms__Price")[:OFFERS_READ]
    return [
        RemoteOffer(subject, site, name, parse_money_or_none(price)) for subject, site, name, price in values
    ]
