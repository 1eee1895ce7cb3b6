"""Checks the images of a guest's disks before its start, by the rules with which `start-guest` refuses them."""

import struct
from pathlib import Path
from typing import Final

from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.executors.vm.guest import list_guest_disks
from workers.executors.vm.image import FOLDER

# The header of a qcow2 file: its mark, the place of the name of its backing file, and the size of its disk.
HEADER: Final = struct.Struct(">4s4xQ8xQ")
QCOW2: Final = b"QFI\xfb"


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
