"""Chooses the build of PyTorch for a job's cards, and refuses a start whose packages cannot use them."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from deployments.scripts.frameworks import (
    CUDA,
    Build,
    Framework,
    describe_unusable_gpu,
    find_frameworks,
    is_gpu_check_off,
    list_fitting_backends,
    list_locked_torch_builds,
)
from workers.scripts.installer.cache_files import compute_cache_key, load_record, save_record
from workers.scripts.installer.protocol import Failure, InstallError, Order
from workers.scripts.installer.shared_environment import BOOT_ID

# With this variable or setting, the person has chosen the build. Only `uv pip` obeys it.
TORCH_BACKEND: Final = re.compile(r"UV_TORCH_BACKEND|torch-backend")
CUDA_CHECKS: Final = "cuda-checks"
_BUILD_VERSION: Final = re.compile(r"^(cuda|hip|xpu)\b[^=\n]*= *['\"]([0-9]+)\.?([0-9]*)", re.MULTILINE)
_INITIALIZE_CUDA: Final = "import ctypes, sys; sys.exit(bool(ctypes.CDLL('libcuda.so.1').cuInit(0)))"


def list_torch_backends(order: Order, versions: Mapping[str, str]) -> list[str]:
    """Return uv's names for the other builds of PyTorch that fit, the best first; none if the resolved one does.

    A version such as 2.9.1+cpu comes from an index that the project has chosen, and so it stays. uv's `auto` knows
    only the driver, and prefers a newer release for the CPU to an older one for the card.
    """
    if "+" in versions.get("torch", "+") or "UV_TORCH_BACKEND" in os.environ:
        return []
    builds = tuple(list_locked_torch_builds(versions.items()))
    if not order.gpu_platform:
        return ["cpu"] if builds else []  # it saves gigabytes
    if Framework("torch", versions["torch"], builds).can_use(order.cards):
        return []
    return (
        ["auto"]
        if order.gpu_platform == CUDA and not order.newest_cuda
        else list_fitting_backends(order.cards)
    )


def must_use_gpu(order: Order) -> bool:
    """Say whether the job has a GPU, and may start only if it can use it."""
    return bool(order.gpu_platform) and not is_gpu_check_off(os.environ)


def require_usable_gpu(order: Order, versions: Mapping[str, str], site_packages: Path) -> list[str]:
    """Raise InstallError if the job has frameworks and none can use its GPU. Return warnings about lesser faults."""
    if not must_use_gpu(order):
        return []
    frameworks = find_frameworks(
        versions,
        _read_torch_builds(site_packages),
        image_has_cudnn="tensorflow" in versions and _has_system_cudnn(),
    )
    if fault := describe_unusable_gpu(frameworks, order.cards):
        raise InstallError(fault, Failure.GPU_UNUSABLE)
    if order.gpu_platform == CUDA and not _can_initialize_cuda(Path(order.cache)):
        fault = "the job cannot use the GPU, because CUDA does not start in its container; tell the machine's owner"
        if frameworks:
            raise InstallError(fault, Failure.GPU_UNUSABLE)
        return [fault]
    # Another framework can use it, and only the script knows which of them trains.
    return [
        framework.describe_fault(order.cards)
        for framework in frameworks
        if not framework.can_use(order.cards)
    ]


def _read_torch_builds(site_packages: Path) -> list[Build]:
    """Read the build from PyTorch's files, because importing it takes seconds."""
    file = site_packages / "torch" / "version.py"
    if not file.exists():
        return []
    if (build := _BUILD_VERSION.search(file.read_text())) is None:
        return [Build()]
    return [Build(build[1], (int(build[2]), int(build[3] or 0)) if build[1] == CUDA else ())]


def _has_system_cudnn() -> bool:
    folders = (*os.environ.get("LD_LIBRARY_PATH", "").split(":"), "/usr/local/cuda/lib64", "/usr/lib64")
    return any(Path("/usr/lib").glob("*-linux-gnu/libcudnn.so*")) or any(
        any(Path(folder).glob("libcudnn.so*")) for folder in folders if folder
    )


def _can_initialize_cuda(cache: Path) -> bool:
    """Waking the driver can take seconds, so a success counts until the next boot. The node notices later faults."""
    record, boot = cache / CUDA_CHECKS / compute_cache_key(), BOOT_ID.read_text()
    if load_record(record) == boot:
        return True
    command = [sys.executable, "-ISc", _INITIALIZE_CUDA]
    if subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False).returncode:
        return False
    save_record(record, boot)
    return True
