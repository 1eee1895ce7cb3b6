"""Compares the CUDA of an image with the granted GPUs. PyTorch would fall back to the CPU without a word."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from deployments.rules.cuda import (
    DISABLE_REQUIRE,
    LAST_CAPABILITY_BEFORE_BLACKWELL,
    LAST_TORCH_CUDA_BEFORE_TURING,
    VOLTA,
    find_declared_cuda,
    find_max_compute_capability,
    find_min_compute_capability,
    get_min_compute_capability,
    predates_blackwell,
)
from node.machines.rules.gpus import NVIDIA, Gpu, normalize_gpu_vendor, parse_version
from workers.executors.base import Cause, ExecutorError
from workers.executors.order import ExecutionRequest

# Images that are built on nvidia/cuda keep a newer copy of the driver's library there.
COMPAT_FOLDER: Final = "/usr/local/cuda/compat"


@dataclass(frozen=True, slots=True)
class CudaFit:
    """The variables that a container needs for its image's CUDA, the notes for its owner, and a folder to hide."""

    environment: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    hidden_folder: str = ""


def check_cuda(request: ExecutionRequest, image_environment: Sequence[str]) -> CudaFit:
    """Return how the image runs on the request's GPUs. Raise ExecutorError if it cannot work with a card or driver."""
    declared = find_declared_cuda(request.workload.image, request.workload.environment, image_environment)
    if declared is None or not request.gpus:
        return CudaFit()
    gpus = [Gpu.parse(document) for document in request.gpus]
    if normalize_gpu_vendor(gpus[0].vendor) != NVIDIA:
        note = (
            f"{_describe_image(declared)}, which does not work on {gpus[0].kind}; ask for the vendor NVIDIA"
        )
        return CudaFit(notes=(note,))
    fit = _check_driver(declared, gpus, image_environment)
    generation_notes = dict.fromkeys(_check_generation(request, declared, gpu) for gpu in gpus)
    return replace(fit, notes=(*fit.notes, *filter(None, generation_notes)))


def _check_driver(
    declared: tuple[int, int], gpus: Sequence[Gpu], image_environment: Sequence[str]
) -> CudaFit:
    traits = gpus[0].traits
    supported = parse_version(traits.cuda)
    if not traits.cuda or declared <= supported:
        return CudaFit()
    gap = f"{_describe_image(declared)}, but this machine's driver {traits.driver} has CUDA {traits.cuda}"
    if declared[0] > supported[0]:
        raise _build_refusal(
            f"{gap}; use an image for CUDA {supported[0]}, or ask for a GPU with `min_cuda: {declared[0]}`"
        )
    # NVIDIA's toolkit prefers the image's newer library, which fails on GeForce cards with error 804.
    has_compat_library = any(entry.startswith("NVIDIA_REQUIRE_CUDA=") for entry in image_environment)
    is_geforce = any("GeForce" in gpu.model for gpu in gpus)
    return CudaFit(
        environment=(f"{DISABLE_REQUIRE}=1",),
        notes=(f"{gap}: most programs work, but some need a newer driver",),
        hidden_folder=COMPAT_FOLDER if has_compat_library and is_geforce else "",
    )


def _check_generation(request: ExecutionRequest, declared: tuple[int, int], gpu: Gpu) -> str:
    """Return a note if the image may lack code for the card. Raise ExecutorError if it certainly does."""
    if not gpu.traits.compute_capability:
        return ""
    capability = parse_version(gpu.traits.compute_capability)
    limit = get_min_compute_capability(declared) or find_min_compute_capability(
        request.workload.image, request.workload.environment
    )
    if capability < parse_version(limit):
        raise _build_refusal(
            f"{_describe_image(declared)}, and needs compute capability {limit}, but {gpu.kind} has "
            f"{gpu.traits.compute_capability}; use an image for CUDA 12.6"
        )
    if capability < parse_version(VOLTA) and declared > LAST_TORCH_CUDA_BEFORE_TURING:
        return (
            f"{_describe_image(declared)}, for which PyTorch has no code for {gpu.kind}: "
            "if the program fails with `no kernel image is available`, use an image for CUDA 12.6"
        )
    if capability <= parse_version(LAST_CAPABILITY_BEFORE_BLACKWELL) or not predates_blackwell(declared):
        return ""
    gap = f"{_describe_image(declared)}, which has no code for {gpu.kind}"
    advice = "use an image for CUDA 12.8 or later"
    if find_max_compute_capability(request.workload.image, request.workload.environment):
        raise _build_refusal(f"{gap}; {advice}")
    return f"{gap}: if the program fails with `no kernel image is available`, {advice}"


def _describe_image(declared: tuple[int, int]) -> str:
    return f"the image is made for CUDA {declared[0]}.{declared[1]}"


def _build_refusal(reason: str) -> ExecutorError:
    return ExecutorError(
        Cause.START_FAILED, f"{reason}. The variable {DISABLE_REQUIRE}=1 turns this check off"
    )
