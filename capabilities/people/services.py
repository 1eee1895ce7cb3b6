"""Reads and changes organisations and teams, and checks who may do so."""

from __future__ import annotations

import re
from typing import TypedDict

from django.db import transaction
from django.db.models import Q

from capabilities.models import Identity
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


def team_ids(identity: Identity) -> tuple[int, ...]:
    """Return the ids of the identity's teams, read once per request (see `capabilities.services.remember`)."""
    kept: tuple[int, ...] | None = identity.__dict__.get("_teams")
    if kept is None:
        memberships = TeamMembership.objects.filter(identity_id=identity.pk).order_by("team_id")
        kept = tuple(memberships.values_list("team_id", flat=True))
        if "_remembers" in identity.__dict__:
            identity.__dict__["_teams"] = kept
    return kept


def identity_named(key: str, hint: str) -> Identity:
    """Return the person with this name, or the identity with this DID. Raises Refusal `not_found` with the hint."""
    found = Identity.objects.filter(Q(did=key) | Q(name=key, kind=Identity.Kind.USER))[:2]
    if len(found) != 1:
        raise Refusal("not_found", f"there is nobody called {key[:160]!r} here", hint=hint, status=404)
    return found[0]


def team_lacks(identity: Identity, team_id: int, path: str) -> str:
    """Return why the identity's role in the team does not allow `path`; empty if it does."""
    row = (
        TeamMembership.objects.filter(identity=identity, team_id=team_id)
        .select_related("role", "team__organisation")
        .first()
    )
    if row is None:
        return f"it belongs to a team of which {identity} is not a member"
    if covered(tuple(row.role.capabilities), [path]):
        return ""
    return f"{identity} has the role {row.role} in the team {row.team}, which does not include {path}"


def team_get(identity: Identity, name: str) -> Team:
    """Return the team with the name `organisation/team`. Raises Refusal if it is missing.

    To people outside the organisation, an existing team looks missing too.
    """
    organisation, _, team = name.partition("/")
    rows = Team.objects.select_related("organisation").filter(organisation__name=organisation, name=team)
    if not is_root(identity):
        rows = rows.filter(organisation__memberships__identity=identity)
    found = rows.first()
    if found is None:
        refusal = not_found("team", name[:130])
        refusal.hint = (
            f"give it as ORGANISATION/TEAM; `{DMS} team list` shows the teams of your organisations"
        )
        raise refusal
    return found


def organisation_get(identity: Identity, name: str) -> Organisation:
    """Return an organisation. Raises Refusal if it is missing, or if the identity is not a member."""
    rows = Organisation.objects.filter(name=name)
    if not is_root(identity):
        rows = rows.filter(memberships__identity=identity)
    found = rows.first()
    if found is None:
        raise not_found("organisation", name[:64])
    return found


def level_of(identity: Identity, organisation: Organisation) -> str:
    """Return the identity's level in the organisation. A root has the rights of an owner."""
    if is_root(identity):
        return Membership.Level.OWNER
    row = Membership.objects.filter(identity=identity, organisation=organisation).first()
    return row.level if row is not None else ""


def require_level(identity: Identity, organisation: Organisation, *levels: str) -> None:
    """Refuse unless the identity has one of `levels` in the organisation; by default, owner or admin."""
    enough = levels or MANAGERS
    if level_of(identity, organisation) not in enough:
        words = " or ".join(enough)
        raise Refusal(
            "not_authorized",
            f"{identity} may not change {organisation}: only an {words} of it may",
            status=403,
            hint=f"ask one of: {', '.join(_who(organisation, enough)) or 'an administrator of this node'}",
        )


def _who(organisation: Organisation, levels: tuple[str, ...]) -> list[str]:
    rows = organisation.memberships.filter(level__in=levels).select_related("identity")
    return [row.identity.name for row in rows[:5]]


def organisation_new(identity: Identity, name: str) -> Organisation:
    """Create an organisation with the identity as its owner."""
    _named(name)
    with transaction.atomic():
        organisation, made = Organisation.objects.get_or_create(name=name)
        if not made:
            raise Refusal(
                "taken", f"there is an organisation {name} already", status=409, hint="choose another name"
            )
        if identity.user_id is not None:
            Membership.objects.create(
                organisation=organisation, identity=identity, level=Membership.Level.OWNER
            )
    return organisation


def organisation_remove(identity: Identity, name: str) -> None:
    """Remove an organisation and its teams. The teams' deployments and volumes stay with their owners."""
    organisation = organisation_get(identity, name)
    require_level(identity, organisation, Membership.Level.OWNER)
    organisation.delete()


def organisation_member(identity: Identity, name: str, who: Identity, level: str) -> None:
    """Set the level of `who` in an organisation. An empty level removes them from it and its teams.

    Either answers a request of `who` to join.
    """
    organisation = organisation_get(identity, name)
    present = Membership.objects.filter(organisation=organisation, identity=who).first()
    owner = Membership.Level.OWNER
    if level and level not in Membership.Level.values:
        text = f"{level[:20]!r} is not a level"
        raise _invalid("Level", text, f"use one of {', '.join(Membership.Level.values)}")
    leaves = not level and who.pk == identity.pk
    if not leaves:
        touches_owner = level == owner or (present is not None and present.level == owner)
        require_level(identity, organisation, *((owner,) if touches_owner else ()))
    with transaction.atomic():
        others = Membership.objects.select_for_update().filter(organisation=organisation, level=owner)
        steps_down = present is not None and present.level == owner and level != owner
        if steps_down and not others.exclude(identity=who).exists():
            text = f"{who} is the only owner of {organisation}"
            raise Refusal("last_owner", text, status=409, hint="make somebody else an owner first")
        JoinRequest.objects.filter(organisation=organisation, identity=who).delete()
        if level:
            Membership.objects.update_or_create(
                organisation=organisation, identity=who, defaults={"level": level}
            )
        else:
            TeamMembership.objects.filter(team__organisation=organisation, identity=who).delete()
            Membership.objects.filter(organisation=organisation, identity=who).delete()


def team_new(identity: Identity, name: str) -> Team:
    """Create the team `organisation/team`."""
    first, _, second = name.partition("/")
    organisation = organisation_get(identity, first)
    require_level(identity, organisation)
    _named(second)
    team, made = Team.objects.get_or_create(organisation=organisation, name=second)
    if not made:
        raise Refusal("taken", f"there is a team {team} already", status=409, hint="choose another name")
    return team


def team_remove(identity: Identity, name: str) -> None:
    """Remove a team. Its deployments and volumes stay with their owners."""
    team = team_get(identity, name)
    require_level(identity, team.organisation)
    team.delete()


def team_member(identity: Identity, name: str, who: Identity, role: Role | None) -> None:
    """Give a member of the organisation a role in a team. With `role` None, remove them from the team."""
    team = team_get(identity, name)
    if role is not None or who.pk != identity.pk:
        require_level(identity, team.organisation)
    if role is None:
        TeamMembership.objects.filter(team=team, identity=who).delete()
        return
    if not team.organisation.memberships.filter(identity=who).exists():
        raise Refusal(
            "not_a_member",
            f"{who} is not a member of {team.organisation}",
            status=409,
            hint=f"add them first: {DMS} team member {team.organisation} {who} member",
        )
    TeamMembership.objects.update_or_create(team=team, identity=who, defaults={"role": role})


def organisations_visible_to(identity: Identity) -> list[OrganisationEntry]:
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
            "Asks": [one.identity.name for one in row.join_requests.all()]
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


def _named(name: str) -> None:
    if not NAME.match(name):
        raise _invalid(
            "Name", f"{name[:80]!r} cannot be a name", "use at most 64 letters, digits, '.', '_' and '-'"
        )


def _invalid(field: str, text: str, hint: str) -> Refusal:
    return Refusal(
        "invalid_request", text, status=422, hint=hint, reasons=(Reason("value", text, field, hint=hint),)
    )
