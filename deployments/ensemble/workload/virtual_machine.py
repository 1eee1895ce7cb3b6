"""The disks of a virtual machine, the places of its files, and the needs of its emulator."""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from deployments.ensemble.fields import field_types
from deployments.ensemble.fields.records import Record, declare_field

MIB: Final = 1 << 20
# The emulator itself takes this part of the memory.
RAM_OVERHEAD_BYTES: Final = 160 * MIB
RAM_MIN_BYTES: Final = RAM_OVERHEAD_BYTES + 64 * MIB
DISKS_MAX: Final = 16
FILES_FOLDER: Final = "/files"
# The disks are files in this folder, and last only if it is a volume.
DISKS_FOLDER: Final = "/guest"
# The name of an image that the site keeps.
NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}", re.ASCII)
# The same with its owner before it, if it is to be that of another person.
FULL_NAME: Final = re.compile(rf"(?:[\w@+][\w.@+:-]{{0,159}}/)?{NAME.pattern}")
# A node says this of its guests: they run on its own processor, it has this firmware, it has no Docker.
KVM, UEFI, ALONE = "kvm", "uefi", "alone"


@dataclass(frozen=True, kw_only=True)
class VmDiskSpec(Record):
    """A further disk. The reader moves its `checksum` to the workload's `files`."""

    WHAT, REQUIRED = "a disk", ("size",)

    size: int = declare_field(
        field_types.byte_size(
            "how much of `resources.disk.size` it takes", unit="GiB", required="such as 10GiB"
        )
    )
    image: str = declare_field(
        field_types.text(), "the disk image with the initial content; default: an empty disk"
    )
    checksum: str = declare_field(field_types.text(), "the checksum of an `image` that is a URL")


def format_disk_path(number: int) -> str:
    """Return where the image of a further disk lies; they count from 1."""
    return f"{FILES_FOLDER}/disk{number}"


def compute_format_overhead(size: int) -> int:
    """Return what the format of a guest's disk takes besides the content."""
    return 16 * MIB + (size >> 12)


def compute_boot_disk_bytes(disk_bytes: int, further: Iterable[VmDiskSpec]) -> int:
    """Return the size of the disk with the image: what the allocation's disk has left besides the further disks."""
    return (
        disk_bytes
        - sum(disk.size + compute_format_overhead(disk.size) for disk in further)
        - compute_format_overhead(disk_bytes)
    )
