"""Prepares the disks of a guest: gives them a volume, and checks their images by the rules of `start-guest`."""

import hashlib
import json
import struct
from dataclasses import replace
from pathlib import Path, PurePosixPath
from typing import Final

from deployments.ensemble.model import AllocationType
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.executors.vm.guest import keeps_disks, list_guest_disks
from workers.executors.vm.image import FOLDER

# The header of a qcow2 file: its mark, the place of the name of its backing file, and the size of its disk.
HEADER: Final = struct.Struct(">4s4xQ8xQ")
QCOW2: Final = b"QFI\xfb"


def add_disk_volume(request: ExecutionRequest) -> ExecutionRequest:
    """Return the request with an unnamed volume for the disks of a service, unless the ensemble mounts one.

    Each run of a task begins with its image. The volume is declared at a path that stands for the first disk's image,
    so a guest of the same name with another image does not boot the old disks, and those stay.
    """
    images = [image for _, image, _ in list_guest_disks(request)]
    if request.type != AllocationType.SERVICE or keeps_disks(request) or not images:
        return request
    identity = json.dumps(_identify_image(request, images[0])).encode()
    volumes = request.unnamed([f"{FOLDER}/disks-{hashlib.sha256(identity).hexdigest()[:8]}"])
    return replace(
        request, mounts=(*request.mounts, *(replace(mount, destination=FOLDER) for mount in volumes))
    )


def _identify_image(request: ExecutionRequest, image: str) -> list[str]:
    """Return the path of an image, and the digest of the upload or download that has it."""
    files = (file for file in request.workload.files if PurePosixPath(image).is_relative_to(file.path))
    return [image, *(file.bundle or file.checksum or file.digest for file in files)]


def validate_disk_images(request: ExecutionRequest) -> None:
    """Raise ExecutorError if an uploaded or downloaded image needs another file, or is larger than its disk."""
    if any(mount.destination == FOLDER and not mount.new for mount in request.mounts):
        return  # the volume may have the disks already
    # An image inside a mounted folder may be a link, which only the guest's container may follow.
    files = {mount.destination: mount.source for mount in request.mounts if mount.source.is_file()}
    for _, image, size in list_guest_disks(request):
        if image in files and (reason := _describe_image_problem(files[image], int(size))):
            raise ExecutorError(Cause.START_FAILED, reason)


def _describe_image_problem(image: Path, max_bytes: int) -> str:
    with image.open("rb") as file:
        mark, backing, needed = HEADER.unpack(file.read(HEADER.size).ljust(HEADER.size, b"\0"))
    if mark != QCOW2:
        backing, needed = 0, image.stat().st_size
    if backing:
        return "the image needs another file; make it whole: qemu-img convert -O qcow2 IMAGE NEW"
    if needed > max_bytes:
        return (
            f"the image's disk has {needed >> 20} MiB, and resources.disk.size leaves {max_bytes >> 20} MiB"
        )
    return ""
