"""Disk images by name: add and delete them, and put their files into the ensembles that name them."""

from dataclasses import replace
from typing import Final

from django.db import IntegrityError, transaction
from django.db.models import Sum

from capabilities.models import Identity
from capabilities.people.naming import describe_owner, filter_by_owned_name, require_owner_in_name
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.rules.supplies import Supply
from capabilities.services import can_see_all_deployments
from deployments.ensemble.model import Ensemble
from deployments.ensemble.workload.files import FileSpec
from deployments.ensemble.workload.model import Workload
from deployments.ensemble.workload.virtual_machine import FILES_FOLDER, format_disk_path
from deployments.formats.entries import FILE
from deployments.models import VmImage
from deployments.rules.references import NameOwners
from deployments.uploads.services import get_shared_upload_store, get_upload_store
from node.machines.rules.quantities import format_byte_size

VM: Final = "vm"
_HINT: Final = f"{DMS} deployments vm image delete NAME deletes one"
DISK_IMAGE_SLOTS = Supply("disk images", "vm_images_max_count", "too_many", _HINT, status=409)
DISK_IMAGE_SPACE = Supply(
    "space for disk images", "vm_images_max_bytes", "images_full", _HINT, status=409, shown=format_byte_size
)


def add_disk_image(*, owner: Identity, name: str, url: str, checksum: str, bundle: str) -> VmImage:
    """Store a name for an uploaded file, or for a file from the web. Raise Refusal if the owner has it already."""
    DISK_IMAGE_SLOTS.require_capacity(
        own=VmImage.objects.filter(owner=owner).count(), used=VmImage.objects.count()
    )
    row = VmImage(owner=owner, name=name, url=url, checksum=checksum, bundle=bundle)
    if bundle:
        upload = get_upload_store(owner).commit_bundle(bundle)
        if upload.type != FILE:
            raise Refusal("invalid_request", "Bundle: this is a folder, not a disk image", status=422)
        row.size_bytes = upload.size
        require_disk_image_space(row, upload.size)
        get_shared_upload_store().import_bundle(get_upload_store(owner).root, bundle)
    else:
        row.state = VmImage.State.FETCHING
    try:
        with transaction.atomic():
            row.save(force_insert=True)
    except IntegrityError:
        raise Refusal(
            "name_taken",
            f"{owner} has an image {name} already",
            status=409,
            hint=f"choose another name, or delete it first: {DMS} deployments vm image delete {name}",
        ) from None
    return row


def require_disk_image_space(row: VmImage, size_bytes: int) -> None:
    """Raise Refusal if an image of this size is more than its owner's part of the room for disk images."""
    others = VmImage.objects.exclude(pk=row.pk).order_by()
    held = dict(others.values_list("owner_id").annotate(sum=Sum("size_bytes")))
    DISK_IMAGE_SPACE.require_capacity(
        own=held.get(row.owner_id, 0), used=sum(held.values()), wanted=size_bytes
    )


def delete_disk_image(identity: Identity, name: str) -> VmImage:
    """Delete an image's name. Raise Refusal if somebody else has added it. Virtual machines that use it stay."""
    row = find_disk_image(identity, name)
    if row is None:
        raise not_found("image", name)
    if row.owner_id != identity.pk and not can_see_all_deployments(identity):
        raise Refusal(
            "not_authorized",
            f"{row.owner or 'another person'} has added the image {name}",
            status=403,
            hint="ask them, or an operator of the site, to delete it",
        )
    require_owner_in_name(identity, name, row.owner, row.name)
    VmImage.objects.filter(pk=row.pk).delete()
    return row


def find_disk_image(identity: Identity, name: str, stored_owner: str = "") -> VmImage | None:
    """Return the image that `NAME` or `OWNER/NAME` means. Raise Refusal if that is ambiguous."""
    rows = VmImage.objects.filter(owner=identity) if identity.is_guest else VmImage.objects.all()
    return filter_by_owned_name(rows, identity, name, what="disk images", stored_owner=stored_owner).first()


def list_disk_image_names(ensemble: Ensemble) -> set[str]:
    """Return the images that an ensemble gives by name instead of by path."""
    images: set[str] = set()
    for spec in ensemble.allocations.values():
        if spec.abilities.boots_guest:
            images |= {spec.workload.image, *(disk.image for disk in spec.workload.disks)}
    return {image for image in images if image and not image.startswith("/")}


def resolve_disk_images(owner: Identity, ensemble: Ensemble, name_owners: NameOwners) -> Ensemble:
    """Return the ensemble with the files of the images that it names. Raise Refusal if one is unknown."""
    allocations = dict(ensemble.allocations)
    for key, spec in ensemble.allocations.items():
        if spec.abilities.boots_guest:
            workload = _attach_image_files(owner, spec.workload, f"allocations.{key}.execution", name_owners)
            allocations[key] = replace(spec, workload=workload)
    return replace(ensemble, allocations=allocations)


def _attach_image_files(owner: Identity, workload: Workload, path: str, name_owners: NameOwners) -> Workload:
    files = list(workload.files)

    def attach(image: str, place: str, path: str) -> str:
        if not image or image.startswith("/"):
            return image
        files.append(_resolve_image_file(owner, image, place, path, name_owners.disk_images.get(image, "")))
        return place

    image = attach(workload.image, f"{FILES_FOLDER}/image", path)
    disks = tuple(
        replace(disk, image=attach(disk.image, format_disk_path(index + 1), f"{path}.disks[{index}]"))
        for index, disk in enumerate(workload.disks)
    )
    return replace(workload, image=image, disks=disks, files=tuple(files))


def _resolve_image_file(owner: Identity, name: str, place: str, path: str, stored_owner: str) -> FileSpec:
    """Return the file of a named image, as a member of `files`. Raise Refusal if there is none."""
    row = find_disk_image(owner, name, stored_owner)
    if row is None:
        whose = f" of {describe_owner(stored_owner)}" if stored_owner else ""
        raise Refusal(
            "image_missing",
            f"{path}.image: this site has no image {name}{whose}",
            status=409,
            hint=f"{DMS} deployments vm image list shows them; "
            f"to upload the file beside the ensemble, write `${{folder:{name}}}`",
        )
    if row.bundle and row.state == VmImage.State.FAILED:
        raise Refusal("image_missing", f"{path}.image: {name}: {row.progress}", status=409)
    return (
        FileSpec(path=place, bundle=row.bundle)
        if row.bundle
        else FileSpec(path=place, url=row.url, checksum=row.checksum)
    )
