"""The values that the orchestrator has given to its instances. They tell whether a secret has changed for one."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from django.db.models import F

from capabilities.key import custody
from capabilities.models import Identity
from deployments.lifecycle.version.selectors import wanted_in
from deployments.models import Allocation, AllocationSecrets, Update
from deployments.rules.references import NameOwners
from deployments.spec.ensemble.secrets import secrets_of
from deployments.storage.secret.selectors import usable_by
from deployments.storage.secret.services import Values, sealed_values, values_in, values_of


def values_to_start(instance: Allocation) -> Values:
    """Return the secrets with which an instance starts, and remember them. Raise Refusal if one is missing."""
    names = secrets_of(instance.declared)
    return _noted(instance, _before_update(instance, names) or _read_present_values(instance))


def values_renew(instance: Allocation) -> None:
    """Let the next start of an instance have the present values, also during an update."""
    _noted(instance, _read_present_values(instance))


def _read_present_values(instance: Allocation) -> Values:
    name_owners = NameOwners.parse(instance.deployment.name_owners)
    return values_of(instance.owner, secrets_of(instance.declared), name_owners)


def _noted(instance: Allocation, values: Values) -> Values:
    given = sealed_values(values, custody.node_key().public)
    AllocationSecrets.objects.update_or_create(pk=instance.pk, defaults={"given": given})
    return values


def _before_update(instance: Allocation, names: Collection[str]) -> Values | None:
    """Return the values that it had, if an update replaces it or goes back to it. A new value may be the fault."""
    updates = Update.objects.filter(deployment=instance.deployment_id, pk=F("deployment__update"))
    target = updates.values_list("version", flat=True).first()
    if target is None:
        return None
    name = instance.name
    own, wanted = wanted_in(instance.version_id)[name].hash, wanted_in(target).get(name)
    if wanted is not None and wanted.hash == own:
        return None
    rows = Allocation.objects.filter(deployment=instance.deployment_id, name=name, round__lte=instance.round)
    for key, version in rows.order_by("-round").values_list("pk", "version"):
        if wanted_in(version)[name].hash == own and (had := _given(key, names)):
            return had
    return None


def _given(key: str, names: Collection[str]) -> Values | None:
    """Return these values of an instance's last start. Release 0.2 has only kept them for the node that ran it."""
    row = AllocationSecrets.objects.filter(pk=key).first()
    known = values_in(row.given or row.sealed) if row else {}
    return {name: known[name] for name in names} if known.keys() >= set(names) else None


def changed_for(
    owner: Identity, instances: Iterable[Allocation], names: Collection[str], name_owners: NameOwners
) -> set[str]:
    """Return those secrets whose value is not the one that these instances have."""
    found: set[str] = set()
    now = values_of(owner, names, name_owners) if names else {}
    for row in instances if names else ():
        if had := _given(row.pk, names):
            found |= {name for name in names if had[name].data != now[name].data}
        elif row.started_at is not None:
            known = usable_by(owner, name_owners).found
            found |= {name for name in names if known[name].changed_at > row.started_at}
    return found
