"""Reads and changes organisations, teams and requests to join them, and checks who may do so."""

import re
from typing import TypedDict

from django.db import transaction
from django.db.models import Q, QuerySet

from capabilities.models import Identity
from capabilities.people.guest_scope import select_nameable_identities
from capabilities.people.models import JoinRequest, Membership, Organisation, Role, Team, TeamMembership
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal, not_found
from capabilities.services import is_root
from capabilities.token.rules.chains import covered

NAME = re.compile(r"^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$")
MANAGERS = (Membership.Level.OWNER, Membership.Level.ADMIN)


class TeamMember(TypedDict):
    """A member of a team."""

    Name: str
    Role: str


class TeamEntry(TypedDict):
    """A team, named ORGANISATION/TEAM."""

    Name: str
    Members: list[TeamMember]


class OrganisationMember(TypedDict):
    """A member of an organisation."""

    Name: str
    Level: str


class OrganisationEntry(TypedDict):
    """An organisation with the reader's `Level` in it. Its managers see who `Asks` to join."""

    Name: str
    Level: str
    Open: bool
    Asks: list[str]
    Members: list[OrganisationMember]
    Teams: list[TeamEntry]


def list_team_ids(identity: Identity) -> tuple[int, ...]:
    """Return the identity's team ids, read once per request (see `capabilities.services.enable_rights_cache`)."""
    ids: tuple[int, ...] | None = identity.__dict__.get("_teams")
    if ids is None:
        memberships = TeamMembership.objects.filter(identity_id=identity.pk).order_by("team_id")
        ids = tuple(memberships.values_list("team_id", flat=True))
        if "_remembers" in identity.__dict__:
            identity.__dict__["_teams"] = ids
    return ids


def resolve_identity(key: str, hint: str) -> Identity:
    """Return the account with this name, or the identity with this DID. Raises Refusal `not_found` with the hint."""
    matches = select_nameable_identities().filter(
        Q(did=key) | Q(name=key, kind__in=(Identity.Kind.USER, Identity.Kind.GUEST))
    )[:2]
    if len(matches) != 1:
        raise Refusal("not_found", f"there is nobody called {key[:160]!r} here", hint=hint, status=404)
    return matches[0]


def _load_team_memberships(identity: Identity) -> dict[int, TeamMembership]:
    """Return the identity's memberships by team, read once per request as in `list_team_ids`."""
    memberships: dict[int, TeamMembership] | None = identity.__dict__.get("_memberships")
    if memberships is None:
        rows = TeamMembership.objects.filter(identity=identity).select_related("role", "team__organisation")
        memberships = {row.team_id: row for row in rows}
        if "_remembers" in identity.__dict__:
            identity.__dict__["_memberships"] = memberships
    return memberships


def describe_team_denial(identity: Identity, team_id: int, path: str) -> str:
    """Return why the identity's role in the team does not allow `path`; empty if it does."""
    row = _load_team_memberships(identity).get(team_id)
    if row is None:
        return f"it belongs to a team of which {identity} is not a member"
    if covered(tuple(row.role.capabilities), [path]):
        return ""
    return f"{identity} has the role {row.role} in the team {row.team}, which does not include {path}"


def get_visible_team(identity: Identity, name: str) -> Team:
    """Return the team with the name `organisation/team`. Raises Refusal if it is missing.

    To people outside the organisation, an existing team looks missing too.
    """
    organisation, _, team = name.partition("/")
    rows = Team.objects.select_related("organisation").filter(organisation__name=organisation, name=team)
    if not is_root(identity):
        rows = rows.filter(organisation__memberships__identity=identity)
    row = rows.first()
    if row is None:
        refusal = not_found("team", name[:130])
        refusal.hint = (
            f"give it as ORGANISATION/TEAM; `{DMS} people team list` shows the teams of your organisations"
        )
        raise refusal
    return row


def get_visible_organisation(identity: Identity, name: str) -> Organisation:
    """Return an organisation. Raises Refusal if it is missing, or if the identity is not a member."""
    rows = Organisation.objects.filter(name=name)
    if not is_root(identity):
        rows = rows.filter(memberships__identity=identity)
    organisation = rows.first()
    if organisation is None:
        raise not_found("organisation", name[:64])
    return organisation


def get_membership_level(identity: Identity, organisation: Organisation) -> str:
    """Return the identity's level in the organisation. A root has the rights of an owner."""
    if is_root(identity):
        return Membership.Level.OWNER
    row = Membership.objects.filter(identity=identity, organisation=organisation).first()
    return row.level if row is not None else ""


def require_membership_level(identity: Identity, organisation: Organisation, *levels: str) -> None:
    """Refuse unless the identity has one of `levels` in the organisation; by default, owner or admin."""
    accepted_levels = levels or MANAGERS
    if get_membership_level(identity, organisation) not in accepted_levels:
        levels_text = " or ".join(accepted_levels)
        raise Refusal(
            "not_authorized",
            f"{identity} may not change {organisation}: only an {levels_text} of it may",
            status=403,
            hint=(
                "ask one of: "
                f"{', '.join(_list_member_names(organisation, accepted_levels)) or 'an administrator of this site'}"
            ),
        )


def _list_member_names(organisation: Organisation, levels: tuple[str, ...]) -> list[str]:
    rows = organisation.memberships.filter(level__in=levels).select_related("identity")
    return [row.identity.name for row in rows[:5]]


def create_organisation(identity: Identity, name: str) -> Organisation:
    """Create an organisation with the identity as its owner."""
    _validate_name(name)
    with transaction.atomic():
        organisation, created = Organisation.objects.get_or_create(name=name)
        if not created:
            raise Refusal(
                "taken", f"there is an organisation {name} already", status=409, hint="choose another name"
            )
        if identity.user_id is not None:
            Membership.objects.create(
                organisation=organisation, identity=identity, level=Membership.Level.OWNER
            )
    return organisation


def remove_organisation(identity: Identity, name: str) -> None:
    """Remove an organisation and its teams. The teams' deployments and volumes stay with their owners."""
    organisation = get_visible_organisation(identity, name)
    require_membership_level(identity, organisation, Membership.Level.OWNER)
    organisation.delete()


def set_organisation_member(identity: Identity, name: str, member: Identity, level: str) -> None:
    """Set the level of `member` in an organisation. An empty level removes them from it and its teams.

    Either answers a request of `member` to join.
    """
    organisation = get_visible_organisation(identity, name)
    present = Membership.objects.filter(organisation=organisation, identity=member).first()
    owner = Membership.Level.OWNER
    if level and level not in Membership.Level.values:
        text = f"{level[:20]!r} is not a level"
        raise _build_field_refusal("Level", text, f"use one of {', '.join(Membership.Level.values)}")
    leaves = not level and member.pk == identity.pk
    if not leaves:
        touches_owner = level == owner or (present is not None and present.level == owner)
        require_membership_level(identity, organisation, *((owner,) if touches_owner else ()))
    with transaction.atomic():
        others = Membership.objects.select_for_update().filter(organisation=organisation, level=owner)
        steps_down = present is not None and present.level == owner and level != owner
        if steps_down and not others.exclude(identity=member).exists():
            text = f"{member} is the only owner of {organisation}"
            raise Refusal("last_owner", text, status=409, hint="make somebody else an owner first")
        JoinRequest.objects.filter(organisation=organisation, identity=member).delete()
        if level:
            Membership.objects.update_or_create(
                organisation=organisation, identity=member, defaults={"level": level}
            )
        else:
            TeamMembership.objects.filter(team__organisation=organisation, identity=member).delete()
            Membership.objects.filter(organisation=organisation, identity=member).delete()


def create_team(identity: Identity, name: str) -> Team:
    """Create the team `organisation/team`."""
    organisation_name, _, team_name = name.partition("/")
    organisation = get_visible_organisation(identity, organisation_name)
    require_membership_level(identity, organisation)
    _validate_name(team_name)
    team, created = Team.objects.get_or_create(organisation=organisation, name=team_name)
    if not created:
        raise Refusal("taken", f"there is a team {team} already", status=409, hint="choose another name")
    return team


def remove_team(identity: Identity, name: str) -> None:
    """Remove a team. Its deployments and volumes stay with their owners."""
    team = get_visible_team(identity, name)
    require_membership_level(identity, team.organisation)
    team.delete()


def set_team_member(identity: Identity, name: str, member: Identity, role: Role | None) -> None:
    """Give a member of the organisation a role in a team. With `role` None, remove them from the team."""
    team = get_visible_team(identity, name)
    if role is not None or member.pk != identity.pk:
        require_membership_level(identity, team.organisation)
    if role is None:
        TeamMembership.objects.filter(team=team, identity=member).delete()
        return
    if not team.organisation.memberships.filter(identity=member).exists():
        raise Refusal(
            "not_a_member",
            f"{member} is not a member of {team.organisation}",
            status=409,
            hint=f"add them first: {DMS} people team member {team.organisation} {member} member",
        )
    TeamMembership.objects.update_or_create(team=team, identity=member, defaults={"role": role})


def list_visible_organisations(identity: Identity) -> list[OrganisationEntry]:
    """Return the identity's organisations (for a root, all) with their members and teams."""
    rows = Organisation.objects.prefetch_related(
        "memberships__identity",
        "teams__memberships__identity",
        "teams__memberships__role",
        "join_requests__identity",
    )
    root = is_root(identity)
    if not root:
        rows = rows.filter(memberships__identity=identity)
    levels = {
        row.pk: next((m.level for m in row.memberships.all() if m.identity_id == identity.pk), "")
        for row in rows
    }
    return [
        {
            "Name": row.name,
            "Level": levels[row.pk],
            "Open": row.open,
            "Asks": [join_request.identity.name for join_request in row.join_requests.all()]
            if root or levels[row.pk] in MANAGERS
            else [],
            "Members": [{"Name": m.identity.name, "Level": m.level} for m in row.memberships.all()],
            "Teams": [
                {
                    "Name": str(f"{row.name}/{team.name}"),
                    "Members": [
                        {"Name": m.identity.name, "Role": m.role.name} for m in team.memberships.all()
                    ],
                }
                for team in row.teams.all()
            ],
        }
        for row in rows
    ]


def _validate_name(name: str) -> None:
    if not NAME.match(name):
        raise _build_field_refusal(
            "Name", f"{name[:80]!r} cannot be a name", "use at most 64 letters, digits, '.', '_' and '-'"
        )


def _build_field_refusal(field: str, text: str, hint: str) -> Refusal:
    return Refusal(
        "invalid_request", text, status=422, hint=hint, reasons=(Reason("value", text, field, hint=hint),)
    )


class OpenOrganisation(TypedDict):
    """An organisation that a person may ask to join, and whether they have."""

    Name: str
    Asked: bool


def set_organisation_open(identity: Identity, name: str, *, opens: bool) -> None:
    """Let everybody on this site ask to join the organisation, or nobody. Earlier requests stay until the answer."""
    organisation = get_visible_organisation(identity, name)
    require_membership_level(identity, organisation)
    organisation.open = opens
    organisation.save(update_fields=["open"])


def request_to_join(identity: Identity, name: str, *, withdraw: bool = False) -> None:
    """Ask to join an open organisation, or withdraw the request.

    An organisation that is not open looks missing to people outside.
    """
    if withdraw:
        JoinRequest.objects.filter(organisation__name=name, identity=identity).delete()
        return
    if identity.user_id is None:
        hint = "log in as a person, for example in the browser"
        raise Refusal("not_a_person", "only people join organisations", status=409, hint=hint)
    if Membership.objects.filter(organisation__name=name, identity=identity).exists():
        raise Refusal("member_already", f"{identity} is a member of {name} already", status=409)
    organisation = Organisation.objects.filter(name=name, open=True).first()
    if organisation is None:
        refusal = not_found("open organisation", name[:64])
        refusal.hint = "ask one of its owners to add you, or to open it"
        raise refusal
    JoinRequest.objects.get_or_create(organisation=organisation, identity=identity)


def list_joinable_organisations(identity: Identity) -> list[OpenOrganisation]:
    """Return the open organisations that the identity has not joined, and whether it has asked to."""
    if identity.user_id is None:
        return []
    rows = Organisation.objects.filter(open=True).exclude(memberships__identity=identity)
    requested_ids = set(
        JoinRequest.objects.filter(identity=identity).values_list("organisation_id", flat=True)
    )
    return [{"Name": row.name, "Asked": row.pk in requested_ids} for row in rows]


def list_managed_join_requests(identity: Identity) -> QuerySet[JoinRequest]:
    """Return the requests that the identity may answer, oldest first."""
    rows = JoinRequest.objects.select_related("organisation", "identity").order_by("created_at")
    if is_root(identity):
        return rows
    managed = Membership.objects.filter(identity=identity, level__in=MANAGERS)
    return rows.filter(organisation__in=managed.values("organisation"))
