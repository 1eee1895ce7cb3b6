"""The ways in which a guest boots under real QEMU."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from deployments.ensemble.workload.model import Workload
from deployments.rules.ports import PortBinding
from tests.integration.docker_rig import wait_for
from tests.integration.vm_rig import MIB, VmRig
from tests.support import boot_disks
from tests.support.boot_disks import EFI_SYSTEM
from tests.support.guest import create_ssh_key, run_in_guest
from tests.support.require import require
from tests.support.rotation import rotate
from tests.support.services import find_free_port
from workers.executors.base import ExecutionState
from workers.executors.vm import guest

BOOT_S = 150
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


@pytest.mark.parametrize("uefi", rotate([True, False], 1, others=pytest.mark.soak))
def test_disk_whose_grub_writes_to_the_screen_boots_and_accepts_ssh_at_its_published_port(
    vm_rig: VmRig, tmp_path: Path, uefi: bool
) -> None:
    if uefi:
        require("ovmf")
    disk, port = boot_disks.write_grub_disk(vm_rig.files, uefi=uefi), find_free_port()
    workload = Workload.from_params({"image": f"/files/{disk.name}", "ssh_keys": [create_ssh_key(tmp_path)]})
    request = replace(
        vm_rig.machine(), workload=workload, ram_bytes=420 * MIB, ports=(PortBinding(port, 22),)
    )
    until_it_says(vm_rig, vm_rig.vm.start(request).execution_id, "guest is up")
    # A kept disk names its network interface after this place.
    assert "0000:00:04.0" in run_in_guest(tmp_path, "127.0.0.1", port, "readlink -f /sys/class/net/eth0")


def test_disk_with_bios_and_uefi_boot_needs_no_uefi_firmware(
    vm_rig: VmRig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(guest, "find_uefi_firmware", lambda: None)
    # mov dx, 0x3f8; mov al, "B"; out dx, al; mov al, "\n"; out dx, al; again: hlt; jmp again
    code = bytes.fromhex("baf803b042eeb00aeef4ebfd")
    boot_disks.write_partitioned_disk(vm_rig.files / "both.raw", "gpt", EFI_SYSTEM, code=code)
    until_it_says(vm_rig, started(vm_rig, image="/files/both.raw"), "B\n")
