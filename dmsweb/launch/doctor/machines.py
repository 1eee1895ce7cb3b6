"""Check for the `vm` executor: whether this machine has what starts virtual machines."""

from dmsweb.launch.check_result import CheckResult
lazy from workers.docker.engine import is_engine_missing
lazy from workers.executors.vm.firmware import find_uefi_firmware
lazy from workers.executors.vm.image import describe_missing_vm_support, read_qemu_version
lazy from workers.probes.kvm import find_kvm_group

COST = "virtual machines cannot run"


def check_emulator() -> CheckResult:
    """Say whether QEMU is installed, and whether guests run on the processor itself."""
    detail, hint = describe_missing_vm_support()
    if detail:
        return CheckResult("vm", False, detail, COST, hint or "use a worker node with another processor")
    acceleration = "an emulated processor" if find_kvm_group() is None or is_engine_missing() else "KVM"
    if is_engine_missing():
        acceleration += ", and no network because Docker is missing"
    firmware = "BIOS and UEFI" if find_uefi_firmware() else "BIOS only (for UEFI: apt install ovmf)"
    return CheckResult("vm", True, f"QEMU {read_qemu_version()} with {acceleration}; {firmware}")
