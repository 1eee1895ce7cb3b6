"""Compares the CUDA of an image with the granted GPUs. PyTorch would fall back to the CPU without a word."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from deployments.rules.cuda import DISABLE_REQUIRE, find_declared_cuda
from node.machine.rules.gpus import NVIDIA, Gpu, normalize_gpu_vendor, parse_version
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest


@dataclass(frozen=True, slots=True)
class CudaFit:
    """The variables that a container needs for its image's CUDA, and the notes for its owner."""

    environment: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()


def check_cuda(request: ExecutionRequest, image_environment: Iterable[str]) -> CudaFit:
    """Return how the image runs on the request's GPUs. Raise ExecutorError if their driver is too old for it."""
    declared = find_declared_cuda(request.workload.image, request.workload.environment, image_environment)
    if declared is None or not request.gpus:
        return CudaFit()
    gpu, made_for = Gpu.parse(request.gpus[0]), f"the image is made for CUDA {declared[0]}.{declared[1]}"
    if normalize_gpu_vendor(gpu.vendor) != NVIDIA:
        return CudaFit(notes=(f"{made_for}, which does not work on {gpu.kind}; ask for the vendor NVIDIA",))
    supported = parse_version(gpu.traits.cuda)
    if not gpu.traits.cuda or declared <= supported:
        return CudaFit()
    gap = f"{made_for}, but this machine's driver {gpu.traits.driver} has CUDA {gpu.traits.cuda}"
    if declared[0] > supported[0]:
        raise ExecutorError(
            Cause.START_FAILED,
            f"{gap}; use an image for CUDA {supported[0]}, or ask for a GPU with `min_cuda: {declared[0]}`. "
            f"The variable {DISABLE_REQUIRE}=1 turns this check off",
        )
    return CudaFit((f"{DISABLE_REQUIRE}=1",), (f"{gap}: most programs work, but some need a newer driver",))
