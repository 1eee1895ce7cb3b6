"""Read the execution of a virtual machine: its disk or its kernel, and what it gets at its first boot."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from deployments.ensemble import fragments, units
from deployments.ensemble.members.container import (
    BUNDLE,
    CHECKSUM,
    EXPOSE,
    EXPOSED,
    FILES,
    GRACE,
    GRACE_MAX_S,
    URL,
    is_web,
    read_download,
    read_exposed,
    read_files,
)
from deployments.ensemble.members.fields import Fields, Shape, fields, read_duration
from deployments.formats.entries import is_digest

MIB: Final = 1 << 20
# The emulator itself takes this part of the memory.
RAM_OVERHEAD_BYTES: Final = 160 * MIB
DISKS_MAX: Final = 16
RAM_MIN_BYTES: Final = RAM_OVERHEAD_BYTES + 64 * MIB
# An operating system needs more time to end than a container.
GRACE_NS: Final = 30 * 10**9
PLACE: Final = "/files"
IMAGE, KERNEL, INITRD = "image", "kernel_image", "initrd"
# The name of an image that the site keeps.
NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}", re.ASCII)
# The same with its owner before it, if it is to be that of another person.
FULL_NAME: Final = re.compile(rf"(?:[\w@+][\w.@+:-]{{0,159}}/)?{NAME.pattern}")
KERNEL_ARGS = "kernel_args"
# Without arguments, a guest of Firecracker ends when it reboots, and reboots when its kernel panics.
FIRECRACKER_ARGS: Final = "console=ttyS0 reboot=k panic=1"
# Ask for a node that runs guests on its own processor.
KVM: Final = "kvm"
# Ask for UEFI, and for a node that has this firmware.
UEFI: Final = "uefi"
# A node without Docker says this about its guests.
ALONE: Final = "alone"
MESSAGE: Final = "mmds_message"
DISKS: Final = "disks"
DISK: fragments.Schema = {
    "size": fragments.amount("how much of `resources.disk.size` it takes", "GiB"),
    IMAGE: fragments.text("what it holds at the beginning; without it, the disk is empty"),
    CHECKSUM: fragments.text("that of an `image` with a web address"),
}
_DISK: Final = Shape("a disk", DISK.keys())
MEMBERS: fragments.Schema = {
    CHECKSUM: fragments.text("vm: that of an `image` with a web address, sha256:.. or sha512:.."),
    DISKS: fragments.items(fragments.members(DISK, "a disk", "size"), "vm: further disks"),
    KVM: {"type": "boolean", "description": "vm: only on nodes that do not emulate the processor"},
    UEFI: {"type": "boolean", "description": "vm: boot with UEFI, even if the disk has a loader for a BIOS"},
    "ssh_keys": fragments.items(fragments.TEXT, "vm: public keys with which its first user can log in"),
    "user_data": fragments.text("vm: what cloud-init does at the first boot"),
    EXPOSE: EXPOSED,
}
SHAPE: Final = Shape(
    "vm execution",
    {"type", IMAGE, KERNEL, INITRD, KERNEL_ARGS, MESSAGE, FILES, GRACE} | MEMBERS.keys(),
    quiet={"root_file_system": IMAGE},  # the word of Firecracker
    hints={"cmd": "a virtual machine runs what its image starts; write `user_data`"},
)
FIRECRACKER: Final = Shape("firecracker execution", SHAPE.known, {"initrd_path": INITRD}, SHAPE.quiet)


def read_machine(execution: Fields) -> dict[str, Any]:
    """Return the parameters of the executor `vm`. An uploaded file becomes one of `files`, with its place there."""
    files = read_files(execution)
    if any(not file.keys() & {BUNDLE, URL} or file.get("read_only") is False for file in files):
        said = "a virtual machine only reads uploaded files and downloads"
        execution.error(FILES, said, "write `{path, bundle}`, or `{path, url, checksum}`")
    params: dict[str, Any] = {}
    for key in (IMAGE, KERNEL, INITRD):
        if path := _file(execution, key, f"{PLACE}/{key}", files):
            params[key] = path
    if IMAGE not in params and KERNEL not in params:
        execution.error(IMAGE, "a vm execution needs `image`, or `kernel_image`", "${folder:disk.qcow2}")
    for key in (KERNEL_ARGS, "user_data", MESSAGE):
        if text := execution.text(key, may_be_empty=True):
            params[key] = text
    params |= {key: True for key in (KVM, UEFI) if execution.boolean(key)}
    if keys := execution.texts("ssh_keys", single='write `ssh_keys: ["ssh-ed25519 .."]`'):
        params["ssh_keys"] = list(keys)
    if disks := list(_disks(execution, files)):
        params[DISKS] = disks
    if ports := read_exposed(execution):
        params[EXPOSE] = ports
    if files:
        params[FILES] = files
    grace = read_duration(execution, GRACE, example="30s", zero=True, most_s=GRACE_MAX_S)
    return params | {GRACE: GRACE_NS if grace is None else grace}


def _file(one: Fields, key: str, place: str, files: list[dict[str, Any]]) -> str:
    """Return the path of the file in the member `key`, or the name of an image.

    An uploaded or downloaded file is added to `files`, and lies at `place`.
    """
    text = one.text(key)
    if is_digest(text):
        files.append({"path": place, BUNDLE: text})
        return place
    if key == IMAGE and is_web(text):
        files.append({"path": place} | read_download(one, key, text))
        return place
    if text and not text.startswith("/") and not (key == IMAGE and FULL_NAME.fullmatch(text)):
        said = f"{text[:80]!r} is neither an uploaded file nor an absolute path"
        one.error(key, said, f"write `{key}: ${{folder:{text[:80]}}}`, which uploads it")
    return text


def _disks(execution: Fields, files: list[dict[str, Any]]) -> Iterator[dict[str, Any]]:
    rows = execution.rows(DISKS)
    if len(rows) > DISKS_MAX:
        execution.error(DISKS, f"a virtual machine has at most {DISKS_MAX} further disks")
    for number, (path, item) in enumerate(rows[:DISKS_MAX], 1):
        one = fields(execution.context, _DISK, item, path)
        if one is None:
            continue
        found: dict[str, Any] = {
            "size": one.quantity("size", units.SIZES, units.GIB, required="such as 10GiB")
        }
        if image := _file(one, IMAGE, disk_place(number), files):
            found[IMAGE] = image
        yield found


def disk_place(number: int) -> str:
    """Return where the image of a further disk lies; they count from 1."""
    return f"{PLACE}/disk{number}"


def format_bytes(size: int) -> int:
    """Return what the format of a guest's disk takes besides the content."""
    return 16 * MIB + (size >> 12)


def first_disk_bytes(disk_bytes: int, params: Mapping[str, Any]) -> int:
    """Return the size of the disk with the image: what the allocation's disk has left besides the further disks."""
    sizes = [int(disk["size"]) for disk in params.get(DISKS) or ()]
    further = sum(size + format_bytes(size) for size in sizes)
    return disk_bytes - further - format_bytes(disk_bytes)


def read_firecracker(execution: Fields) -> dict[str, Any]:
    """Return the parameters of the executor `vm` for an execution in the words of Firecracker."""
    params = read_machine(execution)
    if KERNEL in params:
        params[KERNEL_ARGS] = params.get(KERNEL_ARGS) or FIRECRACKER_ARGS
        if IMAGE in params and "root=" not in params[KERNEL_ARGS]:
            # Firecracker tells this the kernel by itself.
            params[KERNEL_ARGS] += " root=/dev/vda rw"
    return params
