"""Behaviors with which people and teams choose whose machines may run their work."""

from pydantic import Field

from capabilities.models import Identity, Team
from capabilities.people.services import get_visible_team, require_membership_level
from capabilities.services import is_root
from deployments.consent.selectors import list_accepted_sites
from deployments.consent.services import set_own_machines_only, set_site_acceptance
from deployments.models import OwnMachinesRule
from node.actors.registry import Call, behavior
from node.actors.rules.message import Empty, Message
from node.actors.rules.phrases import ConditionalPhrase
from node.peers.selectors.names import SiteNames

CONSENT = "/dms/node/deployment/consent"


class AcceptSiteRequest(Message):
    """Another site, and whether the caller's work may run there."""

    site: str = Field(alias="Site", min_length=1, max_length=200, description="Its name or its DID.")
    accept: bool = Field(True, alias="Accept", description="False takes it back.")


class OwnMachinesRequest(Message):
    """The choice of the caller, or of a team that the caller manages."""

    only: bool = Field(True, alias="Only", description="False allows the machines of other sites again.")
    team: str = Field("", alias="Team", max_length=130, description="ORGANISATION/TEAM; empty: the caller.")


class NamedSite(Message):
    """Another site."""

    site: str = Field(alias="Site", description="Its DID.")
    name: str = Field(alias="Name")


class ConsentResponse(Message):
    """The caller's choices, and those of the teams that the caller sees."""

    own_only: bool = Field(alias="OwnMachinesOnly")
    teams: list[str] = Field(alias="Teams", description="The teams that have chosen own machines only.")
    accepted: list[NamedSite] = Field(alias="Accepted")


@behavior(f"{CONSENT}/get", request=Empty, response=ConsentResponse)
def consent_get(call: Call, request: Empty) -> ConsentResponse:
    """Return whose machines may run your work."""
    return _build_consent_response(call.invoker)


@behavior(
    f"{CONSENT}/accept",
    request=AcceptSiteRequest,
    response=ConsentResponse,
    changes=True,
    audit=ConditionalPhrase(
        "Accept", True, "accept the site {Site} for their work", "take back the acceptance of the site {Site}"
    ),
)
def consent_accept(call: Call, request: AcceptSiteRequest) -> ConsentResponse:
    """Accept a site for your work. Its owner can read the files and secrets of that work."""
    set_site_acceptance(call.invoker, request.site, accepted=request.accept)
    return _build_consent_response(call.invoker)


@behavior(
    f"{CONSENT}/own",
    request=OwnMachinesRequest,
    response=ConsentResponse,
    changes=True,
    audit=ConditionalPhrase(
        "Only",
        True,
        "choose own machines only[ for {Team:team}]",
        "allow other owners' machines[ for {Team:team}]",
    ),
)
def consent_own(call: Call, request: OwnMachinesRequest) -> ConsentResponse:
    """Keep your work, or a team's, on the machines of this site. What runs elsewhere already keeps running."""
    team = get_visible_team(call.invoker, request.team) if request.team else None
    if team is not None:
        require_membership_level(call.invoker, team.organisation)
    set_own_machines_only(team or call.invoker, only=request.only)
    return _build_consent_response(call.invoker)


def _build_consent_response(person: Identity) -> ConsentResponse:
    teams = Team.objects.exclude(own_machines_rule=None).select_related("organisation")
    if not is_root(person):
        teams = teams.filter(organisation__memberships__identity=person)
    names = SiteNames()
    return ConsentResponse(
        own_only=OwnMachinesRule.objects.filter(identity=person).exists(),
        teams=[str(team) for team in teams],
        accepted=[NamedSite(site=did, name=names.name(did)) for did in list_accepted_sites(person)],
    )
