"""Secrets that a person may see or use."""

from collections import defaultdict
from dataclasses import dataclass, field

from django.db.models import Q, QuerySet

from capabilities.models import Identity, TeamMembership
from capabilities.people.naming import pick_by_owner
from capabilities.people.services import list_team_ids
from capabilities.rules.refusal import Refusal
from capabilities.services import can_see_all_deployments, get_scoped_deployment_id
from capabilities.token.rules.chains import covered
from deployments.models import Secret
from deployments.rules.references import NO_OWNERS, NameOwners

NEW = "/dms/node/deployment/new"


def secrets_visible_to(identity: Identity) -> QuerySet[Secret]:
    """Return the secrets, without their values, of an identity and its teams; of everybody if it may see all."""
    rows = Secret.objects.select_related("owner", "team__organisation", "changed_by").defer("sealed")
    if get_scoped_deployment_id(identity):
        return rows.none()
    return (
        rows
        if can_see_all_deployments(identity)
        else rows.filter(Q(owner=identity) | Q(team__in=list_team_ids(identity)))
    )


def require_own_secret(identity: Identity, secret: Secret) -> None:
    """Raise Refusal for another person's secret. Administrators see it, but to a behavior its name means their own."""
    if secret.team_id is None and secret.owner_id != identity.pk:
        detail = f"{secret.name} is a secret of {secret.owner}, and only they may change or delete it"
        raise Refusal("not_authorized", detail, status=403)


@dataclass(slots=True)
class UsableSecrets:
    """The secrets that the deployments of one person may use, by each name that finds them.

    A person's own secret comes before one of a team with the same name. `unclear` has the full names of those that
    several teams have under one name. `former_owners` has the stored owners of names that only others have by now.
    """

    found: dict[str, Secret] = field(default_factory=dict)
    unclear: dict[str, list[str]] = field(default_factory=dict)
    former_owners: dict[str, str] = field(default_factory=dict)


def load_usable_secrets(owner: Identity, name_owners: NameOwners = NO_OWNERS) -> UsableSecrets:
    """Return the secrets of a person, and of the teams in which their role includes new deployments.

    A name in `name_owners` finds only the secret of that owner.
    """
    rows = TeamMembership.objects.filter(identity=owner).select_related("role")
    teams = [row.team_id for row in rows if covered(tuple(row.role.capabilities), [NEW])]
    candidates = Secret.objects.filter(Q(owner=owner) | Q(team__in=teams))
    by_name = defaultdict[str, dict[str, Secret]](dict)
    for secret in candidates.select_related("owner", "team__organisation").defer("sealed"):
        by_name[secret.name][secret.owner_key] = by_name[secret.full_name][secret.owner_key] = secret
    usable = UsableSecrets()
    for name, by_owner in by_name.items():
        match pick_by_owner(by_owner, owner, name_owners.secrets.get(name, "")):
            case []:
                usable.former_owners[name] = name_owners.secrets[name]
            case [secret]:
                usable.found[name] = secret
            case several:
                usable.unclear[name] = sorted(secret.full_name for secret in several)
    return usable
