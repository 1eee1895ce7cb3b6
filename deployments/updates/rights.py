"""The bounds of a version that somebody other than the deployment's owner writes.

Every version runs as the owner: with their secrets, files, volumes, datasets, images and allowances. A colleague, and
a token for one deployment, may use only those that the deployment has already.
"""

from collections.abc import Iterator
from dataclasses import replace
from functools import cached_property, partial

from capabilities.models import Identity
from capabilities.rules.refusal import Reason, Refusal
from capabilities.services import get_scoped_deployment_id
from deployments.datasets.selectors import list_mountable_datasets
from deployments.ensemble.model import Ensemble
from deployments.models import AllocationTombstone, Deployment, Version
from deployments.rules.references import NameOwners
from deployments.secrets.rules.registries import parse_image_registry, parse_login_registry
from deployments.secrets.selectors import load_usable_secrets
from deployments.secrets.services import read_build_dockerfile
from deployments.statements.groups import format_group_names
from deployments.updates.rules.assets import (
    AssetKind,
    OwnerAsset,
    collect_used_assets,
    is_ambiguous_image,
    is_official_image,
    iter_image_assets,
    list_private_images,
    normalize_repository,
)
from deployments.uploads.services import get_upload_store, locate_bundle_store, require_uploaded_bundles
from deployments.versions.selectors import find_readable_ensemble, load_version_ensemble
from deployments.volumes.descriptions import list_existing_volume_names
from node.models import Image, Volume


def is_guest_author(deployment: Deployment, author: Identity) -> bool:
    """Say whether an author has rights to this deployment, but not to all that its owner has."""
    return author.pk != deployment.owner_id or bool(get_scoped_deployment_id(author))


def transfer_uploads_to_owner(deployment: Deployment, author: Identity, ensemble: Ensemble) -> None:
    """Give the owner the author's uploads that an ensemble uses. Raise Refusal for those that the author lacks."""
    if not (new := _collect_bundles(ensemble)):
        return
    for key in deployment.versions.order_by("-number").values_list("pk", flat=True):
        if not (new := new - _collect_bundles(load_version_ensemble(key))):
            return
    require_uploaded_bundles(author, ensemble, only=new)
    own = get_upload_store(deployment.owner)
    for digest in new:
        if not locate_bundle_store(deployment.owner, digest).has_bundle(digest):
            own.import_bundle(get_upload_store(author).root, digest)


def _collect_bundles(ensemble: Ensemble) -> set[str]:
    return {digest for spec in ensemble.allocations.values() for digest in spec.workload.bundles}


class GuestPermissions:
    """The things that a guest may use in the next version of a deployment."""

    def __init__(self, deployment: Deployment, author: Identity) -> None:
        self._deployment, self._author, self._owner = deployment, author, deployment.owner
        self._dockerfile = partial(read_build_dockerfile, self._owner)
        # A thing that the owner has taken out of the deployment is theirs again, though older versions name it.
        self._running = [load_version_ensemble(deployment.version_id)]
        if deployment.update is not None:
            self._running.append(load_version_ensemble(deployment.update.previous_id))
        self._granted = {
            asset for ensemble in self._running for asset in collect_used_assets(ensemble, self._dockerfile)
        }

    def enforce(self, written: Ensemble, completed: Ensemble) -> Ensemble:
        """Return the `completed` ensemble without needless logins. Raise Refusal if it reaches too far."""
        ensemble = self._remove_new_logins(written, completed)
        forbidden_assets = {
            asset: path
            for asset, path in collect_used_assets(ensemble, self._dockerfile).items()
            if asset not in self._granted and not self._is_unrestricted(asset)
        }
        forbidden = {f"{asset.kind} {asset.name}": path for asset, path in forbidden_assets.items()}
        forbidden.update(self._iter_foreign_unnamed_volumes(ensemble))
        forbidden.update(self._iter_moves(ensemble))
        if not forbidden:
            return ensemble
        name, owner = self._deployment.name, self._owner
        reasons = tuple(
            Reason("share", f"only {owner} may add {label} to {name}", path)
            for label, path in forbidden.items()
        )
        hint = f"ask {owner} to apply this version"
        if any(asset.kind is AssetKind.VOLUME for asset in forbidden_assets):
            hint += f"; you may add new volumes whose names begin with {name}_"
        raise Refusal(
            "not_authorized",
            f"{reasons[0].path}: {reasons[0].message}",
            status=403,
            hint=hint,
            reasons=reasons,
        )

    def _remove_new_logins(self, written: Ensemble, completed: Ensemble) -> Ensemble:
        """Take back the logins that the site has added for official images, which need none."""
        allocations = dict(completed.allocations)
        for name, spec in completed.allocations.items():
            if written.allocations[name].workload.registry_login or not spec.workload.registry_login:
                continue
            alone = collect_used_assets(replace(completed, allocations={name: spec}), self._dockerfile)
            new = any(asset.kind is AssetKind.LOGIN and asset not in self._granted for asset in alone)
            if new and all(map(is_official_image, iter_image_assets(spec, self._dockerfile))):
                allocations[name] = replace(spec, workload=replace(spec.workload, registry_login=None))
        return replace(completed, allocations=allocations)

    def _is_unrestricted(self, asset: OwnerAsset) -> bool:
        """Say whether something that the deployment does not have yet takes nothing from its owner."""
        match asset.kind:
            case AssetKind.SECRET:
                theirs = load_usable_secrets(self._author).found.get(asset.name)
                usable = load_usable_secrets(self._owner, NameOwners.parse(self._deployment.name_owners))
                shared = theirs is not None and theirs == usable.found.get(asset.name)
                return shared and not get_scoped_deployment_id(self._author)
            case AssetKind.VOLUME:
                return self._is_new_volume(asset)
            case AssetKind.DATASET:
                return self._is_known_dataset(asset.use)
            case AssetKind.IMAGE:
                return is_official_image(asset) or not (is_ambiguous_image(asset) or self._needs_login(asset))
        return False

    def _is_known_dataset(self, digest: str) -> bool:
        """Say whether the deployment mounts another version of this dataset, or the author may mount it anyway."""
        mounted = [asset.use for asset in self._granted if asset.kind is AssetKind.DATASET]
        if (
            list_mountable_datasets(self._owner)
            .filter(versions__digest=digest)
            .filter(versions__digest__in=mounted)
            .exists()
        ):
            return True
        return (
            not get_scoped_deployment_id(self._author)
            and list_mountable_datasets(self._author).filter(versions__digest=digest).exists()
        )

    def _is_new_volume(self, asset: OwnerAsset) -> bool:
        """Say whether a volume is new, or only this deployment has had it. Its name must not fit later projects."""
        name, deployment = asset.name, self._deployment
        if asset.use not in ("r", "w") or "/" in name or not name.startswith(f"{deployment.name}_"):
            return False
        if any(name in _collect_volume_names(ensemble) for ensemble in self._other_ensembles):
            return False
        versions = deployment.versions.values_list("pk", flat=True)
        return name not in list_existing_volume_names(self._owner) or any(
            name in _collect_volume_names(load_version_ensemble(key)) for key in versions
        )

    def _needs_login(self, image: OwnerAsset) -> bool:
        """Say whether the owner has or had a login for an image. Nodes give it to them again without one."""
        if parse_image_registry(image.name) in {
            parse_login_registry(name) for name in load_usable_secrets(self._owner).found
        }:
            return True
        return image.name in self._private_images

    def _iter_foreign_unnamed_volumes(self, ensemble: Ensemble) -> Iterator[tuple[str, str]]:
        """Yield the unnamed volumes of the owner's other deployments of this name that new allocations would get."""
        new = set(ensemble.allocations).difference(*(running.allocations for running in self._running))
        rows = Volume.objects.filter(owner=self._owner, deployment_name=self._deployment.name)
        others = rows.filter(allocation_name__in=new).exclude(deployment_key=self._deployment.pk)
        for name in others.values_list("allocation_name", flat=True):
            yield f"the files of an earlier {name}", f"allocations.{name}"

    def _iter_moves(self, ensemble: Ensemble) -> Iterator[tuple[str, str]]:
        """Yield the machines to which the version would send placed ensemble nodes, and with them their volumes."""
        homes = dict(self._deployment.allocations.values_list("ensemble_node", "node__peer_id"))
        for name, node in ensemble.nodes.items():
            named = {running.nodes[name].peer for running in self._running if name in running.nodes}
            if node.peer and node.peer not in (*named, homes.get(name, node.peer)):
                yield f"a move of {format_group_names([name])} to another machine", f"nodes.{name}.peer"

    @cached_property
    def _private_images(self) -> set[str]:
        """The repositories that the owner has used with a login, or may have: in any version, also of deleted work."""
        names: set[str] = set()
        for key in Version.objects.filter(deployment__owner=self._owner).values_list("pk", flat=True):
            if ensemble := find_readable_ensemble(key):
                for spec in ensemble.allocations.values():
                    names.update(list_private_images(spec, self._dockerfile))
        tombstones = AllocationTombstone.objects.filter(owner_did=self._owner.did).order_by()
        for image, private in tombstones.values_list("image", "private_images").distinct():
            names.update([normalize_repository(image)] if private is None else private)
        pulled_by_hand = Image.objects.filter(owner=self._owner, brought=True, pulled_for="")
        for tags in pulled_by_hand.values_list("names", flat=True):
            names.update(map(normalize_repository, tags))
        return names

    @cached_property
    def _other_ensembles(self) -> list[Ensemble]:
        """The wanted versions of the owner's other deployments."""
        rows = Deployment.objects.filter(owner=self._owner).exclude(pk=self._deployment.pk)
        return [load_version_ensemble(key) for key in rows.values_list("version", flat=True)]


def _collect_volume_names(ensemble: Ensemble) -> set[str]:
    return {volume.src for spec in ensemble.allocations.values() for volume in spec.volumes}
