"""Chooses the build of PyTorch for a job's cards, and finds out whether the installed packages can use them."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from workers.executors.docker.python.installer.protocol import CUDA, HIP, XPU, Order

# With this variable or setting, the person has chosen the build. Only `uv pip` obeys it.
TORCH_BACKEND: Final = re.compile(r"UV_TORCH_BACKEND|torch-backend")
# The CUDA of PyTorch's indexes, those with the newer releases first. uv's `auto` knows only the driver, and prefers a
# newer release for the CPU to an older one for the card.
CUDA_BUILDS: Final = ([13, 2], [13, 0], [12, 6], [12, 8], [12, 9], [12, 4], [12, 1], [11, 8])
NEWEST_ROCM: Final = "rocm7.2"
_BUILD_VERSION: Final = re.compile(r"^(cuda|hip|xpu)\b[^=\n]*= *['\"]([0-9]+)\.?([0-9]*)", re.MULTILINE)
# Other frameworks compute on the CPU unless one of these packages is there, too.
GPU_PLUGINS: Final = {
    "jax": ("jax[cuda12]", r"jax-(cuda|rocm).*"),
    "tensorflow": ("tensorflow[and-cuda]", r"nvidia-cudnn.*"),
}
_INITIALIZE_CUDA: Final = "import ctypes, sys; sys.exit(bool(ctypes.CDLL('libcuda.so.1').cuInit(0)))"


def list_torch_backends(order: Order, versions: Mapping[str, str]) -> list[str]:
    """Return uv's names for the other builds of PyTorch that fit, the best first; none if the resolved one does.

    A version such as 2.9.1+cpu comes from an index that the project has chosen, and so it stays.
    """
    if "+" in versions.get("torch", "+") or "UV_TORCH_BACKEND" in os.environ:
        return []
    runtimes = [version for name, version in versions.items() if name.startswith("nvidia-cuda-runtime")]
    cuda = [int(number) for number in runtimes[0].split(".")[:2]] if runtimes else []
    if order.gpu_platform != CUDA:
        # Without a card, the build for the CPU saves gigabytes.
        backend = {HIP: NEWEST_ROCM, XPU: "xpu"}.get(order.gpu_platform, "cpu" if cuda else "")
        return [backend] if backend else []
    if cuda and _fits_cards(order, cuda):
        return []
    if not order.newest_cuda:
        return ["auto"]
    return [f"cu{major}{minor}" for major, minor in CUDA_BUILDS if _fits_cards(order, [major, minor])]


def _fits_cards(order: Order, cuda: list[int]) -> bool:
    return not order.newest_cuda or order.oldest_cuda <= cuda <= order.newest_cuda


def describe_unused_gpu(order: Order, versions: Mapping[str, str], site_packages: Path) -> str:
    """Return why the job will not compute on the GPU that it has asked for; empty if nothing is known to prevent it."""
    if not order.gpu_platform:
        return ""
    if "torch" in versions and (fault := _describe_torch_fault(order, site_packages)):
        advice = "choose another version or index for it in the project's dependencies"
        return f"torch {versions['torch']} cannot use this machine's GPU, because {fault}; {advice}"
    for name, (requirement, plugin) in GPU_PLUGINS.items():
        if name in versions and not any(re.fullmatch(plugin, other) for other in versions):
            return f"{name} cannot use the GPU without its GPU libraries; ask for {requirement}"
    if order.gpu_platform == CUDA and not _can_initialize_cuda():
        return "the job cannot use the GPU, because CUDA does not start in its container; tell the machine's owner"
    return ""


def _describe_torch_fault(order: Order, site_packages: Path) -> str:
    """Read the build from PyTorch's files, because importing it takes seconds."""
    file = site_packages / "torch" / "version.py"
    build = _BUILD_VERSION.search(file.read_text() if file.exists() else "")
    if build is None:
        return "it is built for the CPU"
    if build[1] != order.gpu_platform:
        return "it is built for the cards of another vendor"
    cuda = [int(build[2]), int(build[3] or 0)]
    if build[1] != CUDA or _fits_cards(order, cuda):
        return ""
    limit = "too old for the card" if cuda < order.oldest_cuda else "too new for the card or its driver"
    return f"its CUDA {build[2]}.{build[3]} is {limit}"


def _can_initialize_cuda() -> bool:
    command = [sys.executable, "-ISc", _INITIALIZE_CUDA]
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False).returncode == 0
