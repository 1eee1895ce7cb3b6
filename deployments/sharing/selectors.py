"""Reads with whom deployments are shared."""

from __future__ import annotations

from dataclasses import dataclass

from capabilities.models import Identity
from capabilities.people.models import Membership
from capabilities.people.services import team_lacks
from deployments.models import Deployment
from deployments.sharing.models import Sharing
from deployments.sharing.rules import Level


@dataclass(frozen=True, slots=True)
class Party:
    """A person or a team with whom a deployment is shared."""

    name: str
    level: Level
    team: bool = False


def levels_of(identity: Identity) -> dict[str, Level]:
    """Return the deployments that other people share with the identity, by id, with the level.

    They are read once per request, see `capabilities.services.remember`.
    """
    kept: dict[str, Level] | None = identity.__dict__.get("_shared")
    if kept is None:
        rows = Sharing.objects.filter(identity_id=identity.pk).values_list("deployment_id", "level")
        kept = {key: Level(level) for key, level in rows}
        if "_remembers" in identity.__dict__:
            identity.__dict__["_shared"] = kept
    return kept


def team_share_lacks(identity: Identity, deployment: Deployment, path: str) -> str:
    """Return why the share with a team, or the identity's role in it, does not allow `path`; empty if both do."""
    if deployment.team_id is None:
        return f"{deployment.owner} shares it with no team"
    if not Level(deployment.team_level).covers(path):
        return f"{deployment.owner} shares it so that the team may only {deployment.team_level} it"
    return team_lacks(identity, deployment.team_id, path)


def parties(deployment: Deployment) -> list[Party]:
    """Return with whom the deployment is shared, the team first."""
    team = [Party(str(deployment.team), Level(deployment.team_level), team=True)] if deployment.team else []
    people = deployment.sharings.select_related("identity").order_by("identity__name")
    return team + [Party(row.identity.name, Level(row.level)) for row in people]


def colleagues(identity: Identity) -> list[str]:
    """Return the names of the people in the identity's organisations."""
    own = Membership.objects.filter(identity=identity).values("organisation")
    rows = Identity.objects.filter(memberships__organisation__in=own).exclude(pk=identity.pk)
    return sorted(set(rows.values_list("name", flat=True)))
