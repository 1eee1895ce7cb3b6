"""Check of GPUs: whether there is one, its driver answers, and containers can use it."""

import os
import shutil

from dmsweb.launch.check_result import CheckResult
from dmsweb.launch.doctor.containers import query_engine, resolve_engine_socket
from node.machines.rules.engines import EngineTraits
from node.machines.rules.gpus import AMD, NVIDIA, NVIDIA_HOOK, get_gpu_root
from node.machines.rules.nvidia_toolkit import UPDATE_HINT, find_unsafe_toolkit_version
lazy from workers.probes.gpu import read_gpus

NVIDIA_PCI_ID = "0x10de"
COST = "GPUs of this machine cannot be offered"


def check_gpu_toolkit() -> CheckResult:
    """Say whether the GPUs of this machine answer, and how containers get them."""
    reading = read_gpus()
    if problem := reading.driver_problem or "; ".join(reading.card_problems):
        return CheckResult(
            "gpu",
            False,
            problem,
            COST,
            "restart the machine; then repair the driver until nvidia-smi answers",
        )
    vendors = {use.gpu.vendor for use in reading.uses if not use.gpu.traits.integrated}
    if NVIDIA in vendors:
        return _check_nvidia()
    if _has_nvidia_card():
        return CheckResult(
            "gpu",
            False,
            "an NVIDIA card without NVIDIA's driver",
            COST,
            "install the driver (Debian: nvidia-driver)",
        )
    if AMD in vendors and not os.access(get_gpu_root() / "dev/kfd", os.R_OK | os.W_OK):
        hint = "add yourself to the groups render and video, then log in again"
        return CheckResult("gpu", False, "AMD GPU, but no access to /dev/kfd", COST, hint)
    if vendors:
        return CheckResult("gpu", True, f"{' and '.join(sorted(vendors))} GPU")
    return CheckResult("gpu", True, "only integrated graphics" if reading.uses else "no GPU")


def check_gpu_suspend() -> CheckResult | None:
    """Say whether NVIDIA's driver keeps GPU memory during a suspend. None without that driver, or without suspend."""
    try:
        settings = (get_gpu_root() / "proc/driver/nvidia/params").read_text().splitlines()
        sleep_states = (get_gpu_root() / "sys/power/state").read_text().split()
    except OSError:
        return None
    if "mem" not in sleep_states:
        return None
    if "PreserveVideoMemoryAllocations: 0" not in settings or "UseKernelSuspendNotifiers: 1" in settings:
        return CheckResult("gpu_suspend", True, "NVIDIA's driver is set to keep GPU memory during a suspend")
    return CheckResult(
        "gpu_suspend",
        False,
        "NVIDIA's driver discards GPU memory during a suspend",
        "a suspend crashes running GPU work, and CUDA may stay dead afterwards",
        "add `options nvidia NVreg_PreserveVideoMemoryAllocations=1` to a file in /etc/modprobe.d, run "
        "`sudo systemctl enable nvidia-suspend nvidia-resume nvidia-hibernate`, and reboot",
    )


def check_toolkit_version() -> CheckResult | None:
    """Report a version of NVIDIA's container toolkit that has a known escape."""
    if not (version := find_unsafe_toolkit_version()):
        return None
    return CheckResult(
        "gpu_toolkit",
        False,
        f"NVIDIA's container toolkit {version} lets a crafted image escape to the host",
        "guests get their GPUs without the toolkit, and cannot use a MIG slice or a Jetson",
        UPDATE_HINT,
    )


def _has_nvidia_card() -> bool:
    vendors = get_gpu_root().glob("sys/class/drm/card*/device/vendor")
    return any(file.read_text().strip() == NVIDIA_PCI_ID for file in vendors)


def _check_nvidia() -> CheckResult:
    try:
        facts = query_engine(resolve_engine_socket(), "/info")
        traits = EngineTraits.from_engine_info(query_engine(resolve_engine_socket(), "/version"), facts)
    except OSError:
        return CheckResult("gpu", True, "NVIDIA GPU, but no Docker Engine that could use it")
    if not traits.podman and "nvidia" in (facts.get("Runtimes") or {}):
        return CheckResult("gpu", True, "NVIDIA GPU, and the engine has NVIDIA's runtime")
    has_cdi_names = traits.accepts_cdi_requests and traits.list_nvidia_cdi_names()
    if has_cdi_names or (not traits.podman and shutil.which(NVIDIA_HOOK)):
        return CheckResult("gpu", True, "NVIDIA GPU, and the engine finds NVIDIA's container toolkit")
    return CheckResult("gpu", True, "NVIDIA GPU, which the node gives to containers without NVIDIA's toolkit")
