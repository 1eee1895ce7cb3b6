"""The values that the orchestrator has given to its instances. They tell whether a secret has changed for one."""

from collections.abc import Collection, Iterable

from django.db.models import F

from capabilities.key import custody
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.ensemble.secrets import list_allocation_secrets
from deployments.models import Allocation, AllocationSecrets, Update
from deployments.rules.references import NameOwners
from deployments.secrets.selectors import load_usable_secrets
from deployments.secrets.services import (
    SecretValues,
    load_secret_values,
    seal_secret_values,
    try_unseal_secret_values,
)
from deployments.versions.selectors import load_version_allocations


def issue_instance_secrets(instance: Allocation) -> SecretValues:
    """Return the secrets with which an instance starts, and remember them. Raise Refusal if one is missing."""
    names = list_allocation_secrets(instance.parsed_spec)
    return _record_issued(
        instance, _find_pre_update_values(instance, names) or _read_present_values(instance)
    )


def reissue_instance_secrets(instance: Allocation) -> SecretValues:
    """Return the values that an instance already had, for a site that may learn no new ones. Raise Refusal."""
    values = _find_issued_values(instance.pk, list_allocation_secrets(instance.parsed_spec))
    if values is None:
        detail = f"{instance.owner} no longer accepts the site of {instance.node.name} for secrets"
        raise Refusal("not_authorized", detail, status=403)
    return values


def refresh_instance_secrets(instance: Allocation) -> None:
    """Let the next start of an instance have the present values, also during an update."""
    _record_issued(instance, _read_present_values(instance))


def _read_present_values(instance: Allocation) -> SecretValues:
    name_owners = NameOwners.parse(instance.deployment.name_owners)
    return load_secret_values(instance.owner, list_allocation_secrets(instance.parsed_spec), name_owners)


def _record_issued(instance: Allocation, values: SecretValues) -> SecretValues:
    sealed = seal_secret_values(values, custody.node_key().public)
    AllocationSecrets.objects.update_or_create(pk=instance.pk, defaults={"given": sealed})
    return values


def _find_pre_update_values(instance: Allocation, names: Collection[str]) -> SecretValues | None:
    """Return the values that it had, if an update replaces it or goes back to it. A new value may be the fault."""
    updates = Update.objects.filter(deployment=instance.deployment_id, pk=F("deployment__update"))
    target = updates.values_list("version", flat=True).first()
    if target is None:
        return None
    name = instance.name
    own, wanted = (
        load_version_allocations(instance.version_id)[name].hash,
        load_version_allocations(target).get(name),
    )
    if wanted is not None and wanted.hash == own:
        return None
    rows = Allocation.objects.filter(deployment=instance.deployment_id, name=name, round__lte=instance.round)
    for key, version in rows.order_by("-round").values_list("pk", "version"):
        if load_version_allocations(version)[name].hash == own and (
            issued := _find_issued_values(key, names)
        ):
            return issued
    return None


def _find_issued_values(key: str, names: Collection[str]) -> SecretValues | None:
    """Return these values of an instance's last start. Release 0.2 has only kept them for the node that ran it."""
    row = AllocationSecrets.objects.filter(pk=key).first()
    stored = try_unseal_secret_values(row.given or row.sealed) if row else {}
    return {name: stored[name] for name in names} if stored.keys() >= set(names) else None


def list_changed_secrets(
    owner: Identity, instances: Iterable[Allocation], names: Collection[str], name_owners: NameOwners
) -> set[str]:
    """Return those secrets whose value is not the one that these instances have."""
    changed: set[str] = set()
    current = load_secret_values(owner, names, name_owners) if names else {}
    for row in instances if names else ():
        if issued := _find_issued_values(row.pk, names):
            changed |= {name for name in names if issued[name].data != current[name].data}
        elif row.started_at is not None:
            usable = load_usable_secrets(owner, name_owners).found
            changed |= {name for name in names if usable[name].changed_at > row.started_at}
    return changed
