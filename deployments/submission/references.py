"""Resolves who owns the secrets, datasets and disk images in an ensemble, so that later runs use the same ones."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial

from capabilities.models import Identity
from capabilities.people.naming import make_owner_key
from capabilities.rules.refusal import Refusal
from deployments.datasets.selectors import get_mountable_dataset, iter_dataset_mounts
from deployments.ensemble.model import Ensemble
from deployments.ensemble.secrets import list_allocation_secrets
from deployments.images.services import find_disk_image, list_disk_image_names
from deployments.models import Dataset, VmImage
from deployments.rules.references import NO_OWNERS, NameOwners
from deployments.secrets.rules.generated import is_generated_secret
from deployments.secrets.selectors import load_usable_secrets


def resolve_name_owners(
    person: Identity, ensemble: Ensemble, stored: NameOwners = NO_OWNERS, *, reapplied: bool = False
) -> NameOwners:
    """Return the owner of each name that the ensemble references. Owners in `stored` take precedence.

    Unknown and ambiguous names are omitted; submission refuses them later. With `reapplied`, a stored name may
    switch to the person's own resource, or to a secret of their team, but never to another person's.
    """
    secrets = _resolve_secret_owners(person, ensemble)
    mounts = iter_dataset_mounts(ensemble.allocations.values())
    unpinned_names = {mount.dataset.partition("@")[0] for mount in mounts if not mount.digest}
    datasets = _resolve_owners(unpinned_names, partial(get_mountable_dataset, person))
    disk_images = _resolve_owners(list_disk_image_names(ensemble), partial(find_disk_image, person))
    owners = NameOwners(secrets, datasets, disk_images) | stored
    if reapplied:
        owners |= NameOwners(
            secrets, _filter_owned_by(person, datasets), _filter_owned_by(person, disk_images)
        )
    return owners


def _resolve_secret_owners(person: Identity, ensemble: Ensemble) -> dict[str, str]:
    names: set[str] = set()
    for spec in ensemble.allocations.values():
        # No container sees a registry login, and any login pulls the same image.
        workload = replace(spec.workload, registry_login=None)
        names |= list_allocation_secrets(replace(spec, workload=workload))
    usable = load_usable_secrets(person).found if names else {}
    existing = {name: usable[name].owner_key for name in names & usable.keys()}
    generated = {name: make_owner_key(person) for name in names if is_generated_secret(name)}
    return existing | generated


def _resolve_owners(names: Iterable[str], find: Callable[[str], Dataset | VmImage | None]) -> dict[str, str]:
    owners = {}
    for name in names:
        try:
            row = find(name)
        except Refusal:
            continue
        if row is not None:
            owners[name] = make_owner_key(row.owner)
    return owners


def _filter_owned_by(person: Identity, owners: Mapping[str, str]) -> dict[str, str]:
    return {name: owner for name, owner in owners.items() if owner == make_owner_key(person)}
