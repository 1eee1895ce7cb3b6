"""The deployments, schedules and arrays that use a secret, and which of them a person may see."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Literal

from django.db.models import Q, TextField
from django.db.models.functions import Cast

from capabilities.models import Identity, TeamMembership
from deployments.arrays.selectors import arrays_visible_to
from deployments.ensemble.secrets import list_allocation_secrets, list_ensemble_secrets
from deployments.models import EXPECTED_TO_RUN, Array, Deployment, Schedule, Secret
from deployments.rules.references import NameOwners
from deployments.schedules.selectors import schedules_visible_to
from deployments.secrets.rules.registries import parse_login_registry
from deployments.secrets.selectors import UsableSecrets, load_usable_secrets
from deployments.secrets.services import add_registry_logins
from deployments.selectors import visible_to
from deployments.versions.pending_work import build_stopped_filter, iter_planned_work
from deployments.versions.selectors import (
    iter_outdated_specs,
    list_versions_in_use,
    load_version_ensemble,
)

SecretConsumer = Deployment | Schedule | Array
ConsumerKind = Literal["deployment", "schedule", "array"]
# Few ensembles name secrets, and the others are not worth parsing.
TEXT = Cast("ensemble", TextField())
MENTIONS_SECRET = Q(text__contains="secret")


def classify_consumer(consumer: SecretConsumer) -> ConsumerKind:
    """Return the word for a user, which is also the name of its page's route."""
    if isinstance(consumer, Deployment):
        return "deployment"
    return "schedule" if isinstance(consumer, Schedule) else "array"


def is_stopped(consumer: SecretConsumer) -> bool:
    """Say whether a user needs the secret only if somebody starts it again."""
    return isinstance(consumer, Deployment) and not consumer.expected_to_run


def list_secret_consumers(secrets: Iterable[Secret]) -> dict[int, list[SecretConsumer]]:
    """Return the schedules, running arrays, and unfinished or stopped deployments that use each secret."""
    wanted = list(secrets)
    consumers: dict[int, list[SecretConsumer]] = {row.pk: [] for row in wanted}
    members = TeamMembership.objects.filter(team__in={row.team_id for row in wanted if row.team_id})
    owners = {row.owner_id for row in wanted if row.owner_id}.union(
        members.values_list("identity", flat=True)
    )
    logins = any(parse_login_registry(row.name) for row in wanted)
    usable: dict[tuple[int, frozenset[tuple[str, str]]], UsableSecrets] = {}
    for consumer, names in (
        *_iter_planned_consumers(owners, logins=logins),
        *_iter_deployed_consumers(Q(owner__in=owners)),
    ):
        name_owners = NameOwners.parse(consumer.name_owners)
        scope = (consumer.owner_id, frozenset(name_owners.secrets.items()))
        if scope not in usable:
            usable[scope] = load_usable_secrets(consumer.owner, name_owners)
        secrets_by_name = usable[scope].found
        for key in {secrets_by_name[name].pk for name in names if name in secrets_by_name} & consumers.keys():
            consumers[key].append(consumer)
    return consumers


def _iter_deployed_consumers(people: Q) -> Iterator[tuple[SecretConsumer, set[str]]]:
    """Yield unfinished and stopped deployments with the secrets that they need now or in going back."""
    rows = Deployment.objects.filter(
        people, EXPECTED_TO_RUN | build_stopped_filter(), site="", delete_wanted=False
    )
    naming = list_versions_in_use(rows).annotate(text=TEXT).filter(MENTIONS_SECRET)
    named = defaultdict[str, set[str]](set)
    for version, deployment in naming.values_list("pk", "deployment"):
        named[deployment] |= list_ensemble_secrets(load_version_ensemble(version))
    for deployment, spec in iter_outdated_specs(rows):
        named[deployment] |= list_allocation_secrets(spec)
    for row in rows.filter(pk__in=named).select_related("owner", "team").order_by("created_at"):
        yield row, named[row.pk]


def _iter_planned_consumers(
    owners: Iterable[int], *, logins: bool
) -> Iterator[tuple[SecretConsumer, set[str]]]:
    """Yield schedules and arrays with the secrets of their next deployment. With `logins`, also those of registries."""
    for work in iter_planned_work(owners):
        if not isinstance(work.by, Deployment):
            # No text names a login: a deployment gets it when it is submitted.
            yield (
                work.by,
                list_ensemble_secrets(
                    add_registry_logins(work.by.owner, work.ensemble) if logins else work.ensemble
                ),
            )


def filter_visible_consumers(identity: Identity, consumers: Sequence[SecretConsumer]) -> list[SecretConsumer]:
    """Return the users that an identity may see. Those of other members of a team may be private."""
    visible = {"deployment": visible_to, "schedule": schedules_visible_to, "array": arrays_visible_to}
    keys = defaultdict[str, set[str]](set)
    for consumer in consumers:
        keys[classify_consumer(consumer)].add(consumer.pk)
    seen = {
        kind: set(visible[kind](identity).filter(pk__in=ids).values_list("pk", flat=True))
        for kind, ids in keys.items()
    }
    return [consumer for consumer in consumers if consumer.pk in seen[classify_consumer(consumer)]]
