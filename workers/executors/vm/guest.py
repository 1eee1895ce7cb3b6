"""Prepares a virtual machine: its disks, and the request for the container in which QEMU runs it.

QEMU belongs to nobody, has no kernel capabilities and no file that it could change except the guest's own disk. The
guest's network is a part of the container's, so it reaches what a container of the ensemble reaches, and its ports are
ports of the container.
"""

import hashlib
import json
import struct
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path, PurePosixPath
from typing import Any, Final

from deployments.ensemble.model import AllocationType
from deployments.ensemble.workload.model import Workload
from deployments.ensemble.workload.virtual_machine import RAM_OVERHEAD_BYTES, compute_boot_disk_bytes
from node.allowances.rules import build_device_allowance
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest
from workers.executors.vm.firmware import find_uefi_firmware
from workers.executors.vm.image import FOLDER, REFERENCE, START, get_emulator_name

MIB: Final = 1 << 20
NOBODY: Final = "65534:65534"
# System calls that QEMU may not use, even if a guest takes it over.
SANDBOX: Final = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny"
KERNEL_ARGS: Final = "console=ttyS0"
KVM: Final = "/dev/kvm"
# Nobody sees this screen, but GRUB hangs without one. Its fixed place leaves the other devices theirs, after which
# guests name their network interfaces.
VIDEO: Final = "VGA,vgamem_mb=4,addr=0x1e"
# Usual arguments of kernels under Firecracker, which has no PCI bus, and which ends when its guest reboots.
NO_PCI, ENDS_BY_REBOOT = "pci=off", "reboot=k"

# The header of a qcow2 file: its mark, the place of the name of its backing file, and the size of its disk.
HEADER: Final = struct.Struct(">4s4xQ8xQ")
QCOW2: Final = b"QFI\xfb"


def keeps_disks(request: ExecutionRequest) -> bool:
    """Say whether the folder of the guest's disks is a volume."""
    return any(mount.destination == FOLDER for mount in request.mounts)


def build_vm_container_request(
    request: ExecutionRequest, *, kvm_group: int | None = None
) -> ExecutionRequest:
    """Return the request for the container with the guest.

    `kvm_group` is the group that may use the processor's own virtualisation; None where the processor is emulated.
    """
    disks = list(list_guest_disks(request))
    seed = dict(build_cloud_init_seed(request))
    environment = seed | build_firmware_variables(request)
    command = [
        START,
        *(word for disk in disks for word in disk),
        "--",
        *build_qemu_command(request, kvm=kvm_group is not None, seeded=bool(seed)),
    ]
    workload = Workload(
        image=REFERENCE,
        entrypoint=tuple(command),
        environment=(
            *(f"{name}={text}" for name, text in environment.items()),
            *(["KEPT=1"] if keeps_disks(request) else []),
        ),
        user=NOBODY,
        read_only=True,
        cap_drop=("ALL",),
        stdin_open=True,  # the input of the console
    )
    allowances: frozenset[str] = frozenset()
    if kvm_group is not None:
        workload = replace(workload, devices=(KVM,), group_add=(str(kvm_group),))
        allowances = frozenset({build_device_allowance(KVM)})  # the emulator uses it, and not the workload
    return replace(request, executor="vm", workload=workload, allowances=allowances, default_rights=False)


def list_guest_disks(request: ExecutionRequest) -> Iterator[tuple[str, str, str]]:
    """Yield the guest's disks in the order in which it sees them: file, image and size in bytes."""
    if image := request.workload.image:
        yield "disk.qcow2", image, str(compute_boot_disk_bytes(request.disk_bytes, request.workload.disks))
    for number, disk in enumerate(request.workload.disks, 1):
        yield f"disk{number}.qcow2", disk.image, str(disk.size)


def build_qemu_command(
    request: ExecutionRequest, *, kvm: bool, seeded: bool, folder: str = FOLDER
) -> list[str]:
    """Return the command line of QEMU. `folder`: where it can write."""
    workload = request.workload
    line = [get_emulator_name(), "-nodefaults", "-no-user-config", "-display", "none", "-M", "q35"]
    if kvm:
        line += ["-accel", "kvm"]  # if that fails, QEMU takes the next one
    # Without a limit, translated code takes up to a gigabyte. With 128 MiB, the emulator outgrows RAM_OVERHEAD_BYTES
    # after a few reboots, and the kernel ends it. Linux 6.18 fails with five levels of page tables.
    line += ["-accel", "tcg,thread=multi,tb-size=64", "-cpu", "max,la57=off"]
    line += ["-smp", str(-(-request.cpu_centicores // 100))]
    line += ["-m", str((request.ram_bytes - RAM_OVERHEAD_BYTES) // MIB)]
    line += ["-sandbox", SANDBOX]
    line += ["-chardev", "stdio,id=console,signal=off", "-serial", "chardev:console"]
    line += ["-chardev", f"pipe,id=monitor,path={folder}/monitor", "-mon", "chardev=monitor,mode=readline"]
    line += ["-device", "virtio-rng-pci", "-device", "virtio-balloon-pci,free-page-reporting=on"]
    line += ["-device", "virtio-serial-pci", "-chardev", f"pipe,id=agent,path={folder}/agent"]
    line += ["-device", "virtserialport,chardev=agent,name=org.qemu.guest_agent.0"]
    line += ["-netdev", ",".join(["user", "id=net", *_list_port_forwards(request)])]
    line += ["-device", "virtio-net-pci,netdev=net,romfile="]
    for disk, _, _ in list_guest_disks(request):
        line += ["-drive", f"if=virtio,file={folder}/{disk},format=qcow2,discard=unmap,detect-zeroes=unmap"]
    if seeded:
        line += ["-drive", f"if=virtio,readonly=on,format=vvfat,file=fat:{folder}/seed,label=CIDATA"]
    if workload.kernel_image:
        line += ["-kernel", workload.kernel_image]
        words = (workload.kernel_args or KERNEL_ARGS).split(" ")
        line += ["-append", " ".join(word for word in words if word != NO_PCI)]
        if ENDS_BY_REBOOT in words:
            line.append("-no-reboot")
        if workload.initrd:
            line += ["-initrd", workload.initrd]
    else:
        line += ["-device", VIDEO]
    return line


def build_firmware_variables(request: ExecutionRequest) -> dict[str, str]:
    """Return the variables by which `start-guest` chooses the firmware. A kernel needs none of the disk's."""
    workload, firmware = request.workload, find_uefi_firmware()
    wanted = "uefi" if workload.uefi else "bios" if workload.kernel_image else "auto"
    return {"FIRMWARE": wanted} | (firmware.environment if firmware else {})


def _list_port_forwards(request: ExecutionRequest) -> Iterator[str]:
    """Yield an option for each port of the guest that others reach at the container."""
    published = {(port.protocol, port.private) for port in request.ports}
    for protocol, port in sorted(published | {("tcp", port) for port in request.workload.expose}):
        yield f"hostfwd={protocol}::{port}-:{port}"


def build_cloud_init_seed(request: ExecutionRequest) -> Iterator[tuple[str, str]]:
    """Yield the variables from which the guest's seed is made: what cloud-init reads at the first boot."""
    workload = request.workload
    if not (workload.ssh_keys or workload.user_data or workload.mmds_message):
        return
    # With another id, cloud-init would take a kept disk for a new machine and replace its SSH host keys.
    identity = json.dumps([request.dns_name, workload.ssh_keys or None, workload.user_data or None])
    facts = {
        "instance-id": hashlib.sha256(identity.encode()).hexdigest()[:16],
        "local-hostname": request.dns_name,
        "public-keys": workload.ssh_keys,
    }
    if workload.mmds_message:
        facts["mmds"] = _parse_json_or_text(workload.mmds_message)
    yield "META_DATA", json.dumps(facts)  # JSON is YAML
    yield "USER_DATA", workload.user_data or "#cloud-config\n{}\n"


def _parse_json_or_text(text: str) -> Any:
    """Return what a text in JSON says; other texts stay as they are."""
    try:
        return json.loads(text)
    except ValueError:
        return text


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
