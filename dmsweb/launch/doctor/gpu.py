"""Check of GPUs: whether there is one, its driver answers, and containers can use it."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from dmsweb.launch.doctor.check import Check, tried
from dmsweb.launch.doctor.containers import ask, engine_socket
from node.machine.rules.engines import Traits
from node.machine.rules.gpus import NVIDIA_HOOK

COST = "GPUs of this machine cannot be offered"


def toolkit() -> Check:
    """Say whether containers can use the GPUs of this machine."""
    if Path("/dev/nvidiactl").exists():
        return _nvidia()
    if Path("/dev/kfd").exists():
        ok = os.access("/dev/kfd", os.R_OK | os.W_OK)
        hint = "" if ok else "add yourself to the groups render and video, then log in again"
        return Check("gpu", ok, "AMD GPU (/dev/kfd)", "" if ok else COST, hint)
    cards = [path.name for path in Path("/sys/class/drm").glob("renderD*")]
    return Check("gpu", True, f"{', '.join(sorted(cards))}, no compute driver" if cards else "no GPU")


def _nvidia() -> Check:
    smi = shutil.which("nvidia-smi")
    if smi:
        said = tried([smi, "-L"])
        if said:
            return Check(
                "gpu", False, f"NVIDIA driver: {said}", COST, "repair the driver until nvidia-smi answers"
            )
    try:
        facts = ask(engine_socket(), "/info")
        traits = Traits.of(ask(engine_socket(), "/version"), facts)
    except OSError:
        return Check("gpu", True, "NVIDIA GPU, but no Docker Engine that could use it")
    if not traits.podman and "nvidia" in (facts.get("Runtimes") or {}):
        return Check("gpu", True, "NVIDIA GPU, and the engine has NVIDIA's runtime")
    if traits.nvidia_names() or (not traits.podman and shutil.which(NVIDIA_HOOK)):
        return Check("gpu", True, "NVIDIA GPU, and the engine finds NVIDIA's container toolkit")
    return Check("gpu", True, "NVIDIA GPU, which the node gives to containers without NVIDIA's toolkit")
