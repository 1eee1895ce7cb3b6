"""Reads with whom deployments are shared."""

from dataclasses import dataclass

from capabilities.models import Identity
from capabilities.people.models import Membership
from deployments.models import Deployment
from deployments.rules.sharing import Level


@dataclass(frozen=True, slots=True)
class SharingParty:
    """A person or a team with whom a deployment is shared."""

    name: str
    level: Level
    team: bool = False


def list_sharing_parties(deployment: Deployment) -> list[SharingParty]:
    """Return with whom the deployment is shared, the team first."""
    team = (
        [SharingParty(str(deployment.team), Level(deployment.team_level), team=True)]
        if deployment.team
        else []
    )
    people = deployment.sharings.select_related("identity").order_by("identity__name")
    return team + [SharingParty(row.identity.name, Level(row.level)) for row in people]


def list_colleague_names(identity: Identity) -> list[str]:
    """Return the names of the people in the identity's organisations."""
    own = Membership.objects.filter(identity=identity).values("organisation")
    rows = Identity.objects.filter(memberships__organisation__in=own).exclude(pk=identity.pk)
    return sorted(set(rows.values_list("name", flat=True)))
