"""The deployments, schedules and arrays that use a secret, and which of them a person may see."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Literal

from django.db.models import Q, TextField
from django.db.models.functions import Cast

from capabilities.models import Identity, TeamMembership
from deployments.lifecycle.array.selectors import arrays_visible_to
from deployments.lifecycle.schedule.selectors import schedules_visible_to
from deployments.lifecycle.version.selectors import earlier_in_use, ensemble_in, versions_in_use
from deployments.models import EXPECTED_TO_RUN, Array, Deployment, Schedule, Secret
from deployments.rules.references import NameOwners
from deployments.selectors import visible_to
from deployments.spec.ensemble.secrets import names_in, secrets_of
from deployments.storage.secret.rules.registries import host_in
from deployments.storage.secret.selectors import Usable, usable_by
from deployments.storage.secret.services import with_logins
from deployments.waiting import planned

User = Deployment | Schedule | Array
Kind = Literal["deployment", "schedule", "array"]
# Few ensembles name secrets, and the others are not worth parsing.
TEXT = Cast("ensemble", TextField())
NAMING = Q(text__contains="secret")


def kind_of(user: User) -> Kind:
    """Return the word for a user, which is also the name of its page's route."""
    if isinstance(user, Deployment):
        return "deployment"
    return "schedule" if isinstance(user, Schedule) else "array"


def users_of(secrets: Iterable[Secret]) -> dict[int, list[User]]:
    """Return the schedules, running arrays and unfinished deployments that use each secret, each kind oldest first."""
    wanted = list(secrets)
    users: dict[int, list[User]] = {row.pk: [] for row in wanted}
    members = TeamMembership.objects.filter(team__in={row.team_id for row in wanted if row.team_id})
    owners = {row.owner_id for row in wanted if row.owner_id}.union(
        members.values_list("identity", flat=True)
    )
    logins = any(host_in(row.name) for row in wanted)
    usable: dict[tuple[int, frozenset[tuple[str, str]]], Usable] = {}
    for user, names in (*_later(owners, logins=logins), *_deployed(Q(owner__in=owners))):
        name_owners = NameOwners.parse(user.name_owners)
        scope = (user.owner_id, frozenset(name_owners.secrets.items()))
        if scope not in usable:
            usable[scope] = usable_by(user.owner, name_owners)
        known = usable[scope].found
        for key in {known[name].pk for name in names if name in known} & users.keys():
            users[key].append(user)
    return users


def _deployed(people: Q) -> Iterator[tuple[User, set[str]]]:
    """Yield unfinished deployments with the secrets that they need now or in going back."""
    rows = Deployment.objects.filter(people, EXPECTED_TO_RUN, site="", delete_wanted=False)
    naming = versions_in_use(rows).annotate(text=TEXT).filter(NAMING)
    named = defaultdict[str, set[str]](set)
    for version, deployment in naming.values_list("pk", "deployment"):
        named[deployment] |= names_in(ensemble_in(version))
    for deployment, spec in earlier_in_use(rows):
        named[deployment] |= secrets_of(spec)
    for row in rows.filter(pk__in=named).select_related("owner", "team").order_by("created_at"):
        yield row, named[row.pk]


def _later(owners: Iterable[int], *, logins: bool) -> Iterator[tuple[User, set[str]]]:
    """Yield schedules and arrays with the secrets of their next deployment. With `logins`, also those of registries."""
    for one in planned(owners):
        if not isinstance(one.by, Deployment):
            # No text names a login: a deployment gets it when it is submitted.
            yield one.by, names_in(with_logins(one.by.owner, one.ensemble) if logins else one.ensemble)


def seen_by(identity: Identity, users: Sequence[User]) -> list[User]:
    """Return the users that an identity may see. Those of other members of a team may be private."""
    visible = {"deployment": visible_to, "schedule": schedules_visible_to, "array": arrays_visible_to}
    keys = defaultdict[str, set[str]](set)
    for user in users:
        keys[kind_of(user)].add(user.pk)
    seen = {
        kind: set(visible[kind](identity).filter(pk__in=asked).values_list("pk", flat=True))
        for kind, asked in keys.items()
    }
    return [user for user in users if user.pk in seen[kind_of(user)]]
