"""Check for the `vm` executor: whether this machine has what starts virtual machines."""

from __future__ import annotations

from dmsweb.launch.doctor.check import Check

COST = "virtual machines cannot run"


def emulator() -> Check:
    """Say whether QEMU is installed, and whether guests run on the processor itself."""
    # Imported here because the other checks need no executor.
    from workers.executors.docker.engine import missing
    from workers.executors.vm.firmware import uefi
    from workers.executors.vm.image import lacking, version
    from workers.probes.kvm import group_of_kvm

    detail, hint = lacking()
    if detail:
        return Check("vm", False, detail, COST, hint or "use a worker node with another processor")
    way = "an emulated processor" if group_of_kvm() is None or missing() else "KVM"
    if missing():
        way += ", and no network because Docker is missing"
    firmware = "BIOS and UEFI" if uefi() else "BIOS only (for UEFI: apt install ovmf)"
    return Check("vm", True, f"QEMU {version()} with {way}; {firmware}")
