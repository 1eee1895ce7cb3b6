"""The ways in which a guest boots under real QEMU, and what a node says about a disk that it cannot boot."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from deployments.rules.ports import PortBinding
from deployments.spec.ensemble.workload.model import Workload
from tests.integration.docker_rig import wait_for
from tests.integration.vm_rig import MIB, VmRig
from tests.support import boot_disks
from tests.support.boot_disks import EFI_SYSTEM
from tests.support.guest import create_ssh_key, run_in_guest
from tests.support.require import require
from tests.support.services import find_free_port
from workers.executors.base import Cause, ExecutionState
from workers.executors.vm import guest

BOOT_S = 150
OF_PARTED = bytes.fromhex("fab800108ed0bc00b0")
pytestmark = pytest.mark.timeout(BOOT_S + 60)


def started(vm_rig: VmRig, **params: Any) -> str:
    request = replace(vm_rig.machine(), workload=Workload.from_params(params), ram_bytes=420 * MIB)
    return vm_rig.vm.start(request).execution_id


def until_it_says(vm_rig: VmRig, name: str, text: str) -> None:
    wait_for(
        lambda: vm_rig.vm.inspect(name).state is ExecutionState.EXITED or text in vm_rig.log(name),
        text,
        BOOT_S,
    )
    assert text in vm_rig.log(name)


def test_disk_whose_grub_writes_to_the_screen_boots_and_accepts_ssh_at_its_published_port(
    vm_rig: VmRig, tmp_path: Path
) -> None:
    disk, port = boot_disks.write_grub_disk(vm_rig.files, uefi=False), find_free_port()
    workload = Workload.from_params({"image": f"/files/{disk.name}", "ssh_keys": [create_ssh_key(tmp_path)]})
    request = replace(
        vm_rig.machine(), workload=workload, ram_bytes=420 * MIB, ports=(PortBinding(port, 22),)
    )
    until_it_says(vm_rig, vm_rig.vm.start(request).execution_id, "guest is up")
    # A kept disk names its network interface after this place.
    assert "0000:00:04.0" in run_in_guest(tmp_path, "127.0.0.1", port, "readlink -f /sys/class/net/eth0")


def test_a_disk_boots_that_has_only_an_efi_partition(vm_rig: VmRig) -> None:
    require("ovmf")
    disk = boot_disks.write_grub_disk(vm_rig.files, uefi=True)
    name = started(vm_rig, image=f"/files/{disk.name}")
    until_it_says(vm_rig, name, "guest is up")
    assert vm_rig.inside(name, "test", "-d", "/sys/firmware/efi")[2] == 0


@pytest.mark.parametrize(
    ("table", "code", "params"), [("gpt", OF_PARTED, {})], ids=["a program that boots nothing"]
)
def test_a_node_without_uefi_names_the_package(
    vm_rig: VmRig, monkeypatch: pytest.MonkeyPatch, table: str, code: bytes, params: dict[str, bool]
) -> None:
    monkeypatch.setattr(guest, "find_uefi_firmware", lambda: None)
    boot_disks.write_partitioned_disk(vm_rig.files / "empty.raw", table, EFI_SYSTEM, code=code)
    name = started(vm_rig, image="/files/empty.raw", **params)
    assert wait_for(lambda: vm_rig.vm.inspect(name).cause, "the refusal") is Cause.START_FAILED
    detail = vm_rig.vm.inspect(name).detail
    assert "needs UEFI" in detail and "apt install ovmf" in detail


def test_disk_with_bios_and_uefi_boot_needs_no_uefi_firmware(
    vm_rig: VmRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(guest, "find_uefi_firmware", lambda: None)
    # mov dx, 0x3f8; mov al, "B"; out dx, al; mov al, "\n"; out dx, al; again: hlt; jmp again
    code = bytes.fromhex("baf803b042eeb00aeef4ebfd")
    boot_disks.write_partitioned_disk(vm_rig.files / "both.raw", "gpt", EFI_SYSTEM, code=code)
    until_it_says(vm_rig, started(vm_rig, image="/files/both.raw"), "B\n")
