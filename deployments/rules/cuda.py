"""The version of CUDA that an image declares, by its tag or its variables, and the versions that cards can run.

A driver runs programs of all minor versions of its CUDA, but none of a later major version. Each version of CUDA
also has code for only some generations of cards, which their compute capability names.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Final

from capabilities.rules.refusal import Reason
from deployments.scripts.frameworks import (
    CUDA,
    GPU_CHECK_VARIABLE,
    HIP,
    TORCH_WITH_VOLTA,
    XPU,
    Cards,
    Framework,
    describe_unusable_gpu,
)
from node.machines.rules.gpus import AMD, INTEL, NVIDIA, Gpu, normalize_gpu_vendor, parse_version

# With this variable, NVIDIA's toolkit skips its own check.
DISABLE_REQUIRE: Final = "NVIDIA_DISABLE_REQUIRE"
# Blackwell, as in the RTX 50 series, is the generation after this compute capability.
LAST_CAPABILITY_BEFORE_BLACKWELL: Final = "9.0"
FIRST_CUDA_FOR_BLACKWELL: Final = (12, 8)
# The RTX 20 series, and the V100 before it. The GTX 10 series has 6.1.
TURING: Final = "7.5"
VOLTA: Final = "7.0"
# See TORCH_CUDA_ARCH_LIST in PyTorch's `.ci/manywheel`: later builds begin with Turing, or in 2.8 to 2.10 with Volta.
LAST_TORCH_CUDA_BEFORE_TURING: Final = (12, 6)
# The first CUDA with code for a generation, by its compute capability: Blackwell, Hopper, Ampere, and all before.
_FIRST_CUDA: Final = {(10, 0): FIRST_CUDA_FOR_BLACKWELL, (9, 0): (11, 8), (8, 0): (11, 0), (0, 0): (10, 0)}
# A driver runs all minor versions of its major version. This stands for the last one, which is not known yet.
ANY_MINOR: Final = 99
_PLATFORMS: Final = {NVIDIA: CUDA, AMD: HIP, INTEL: XPU}
_TORCH_VERSION: Final = re.compile(r"torch[-:]v?(2\.[0-9]+)")
_IN_NAME: Final = re.compile(r"\b(?:cuda[-:]?(1[0-9])(?:\.([0-9]{1,2}))?|cu(?:da)?(1[0-9])([0-9]))\b")
_IN_VARIABLE: Final = re.compile(r"(?:CUDA_VERSION=|NVIDIA_REQUIRE_CUDA=cuda>=)([0-9][0-9.]*)")


def find_declared_cuda(
    image: str, environment: Iterable[str], image_environment: Iterable[str] = ()
) -> tuple[int, int] | None:
    """Return the major and minor version; None if the image declares none, or `environment` turns the check off."""
    if {f"{DISABLE_REQUIRE}=1", f"{DISABLE_REQUIRE}=true"}.intersection(environment):
        return None
    if variable := next(filter(None, map(_IN_VARIABLE.match, image_environment)), None):
        return parse_version(variable[1])
    if name := _IN_NAME.search(image.rpartition("/")[2].replace("_", "-")):
        return parse_version(".".join(filter(None, name.groups())))
    return None


def get_min_compute_capability(cuda: tuple[int, int]) -> str:
    """Return the oldest generation that this CUDA supports; empty if it supports all cards that are still in use."""
    return TURING if cuda[0] >= 13 else ""


def find_min_compute_capability(image: str, environment: Iterable[str]) -> str:
    """Return the oldest generation on which an image can work, by its name; empty if it has no known limit.

    PyTorch's builds leave out old cards that their CUDA still supports.
    """
    cuda = find_declared_cuda(image, environment)
    if cuda is None:
        return ""
    if limit := get_min_compute_capability(cuda):
        return limit
    if not _is_pytorch(image) or cuda <= LAST_TORCH_CUDA_BEFORE_TURING:
        return ""
    version = _TORCH_VERSION.search(image)
    return TURING if version and parse_version(version[1]) not in TORCH_WITH_VOLTA else VOLTA


def predates_blackwell(cuda: tuple[int, int]) -> bool:
    """Say whether this CUDA has no code for Blackwell. A tag such as `cuda12` reads as 12.0, but may mean any 12.x."""
    return cuda < FIRST_CUDA_FOR_BLACKWELL and cuda != (12, 0)


def find_max_compute_capability(image: str, environment: Iterable[str]) -> str:
    """Return the newest generation on which an image can work, by its name; empty if it has no known limit.

    Many programs include PTX, which the driver compiles for newer cards. PyTorch's builds for older CUDA do not.
    """
    cuda = find_declared_cuda(image, environment)
    return (
        LAST_CAPABILITY_BEFORE_BLACKWELL if cuda and _is_pytorch(image) and predates_blackwell(cuda) else ""
    )


def derive_cards(gpus: Sequence[Gpu]) -> Cards:
    """Return the platform of a job's GPUs, and the CUDA of those builds of PyTorch that can use them all."""
    platform = _PLATFORMS.get(normalize_gpu_vendor(gpus[0].vendor), "") if gpus else ""
    if platform != CUDA or not all(gpu.traits.cuda and gpu.traits.compute_capability for gpu in gpus):
        return Cards(platform)
    capabilities = [parse_version(gpu.traits.compute_capability) for gpu in gpus]
    oldest = next(cuda for capability, cuda in _FIRST_CUDA.items() if max(capabilities) >= capability)
    newest = (parse_version(gpus[0].traits.cuda)[0], ANY_MINOR)
    if min(capabilities) >= parse_version(TURING):
        return Cards(CUDA, oldest, newest)
    is_volta = min(capabilities) >= parse_version(VOLTA)
    return Cards(CUDA, oldest, min(newest, LAST_TORCH_CUDA_BEFORE_TURING), is_volta)


def explain_unusable_gpus(jobs: Iterable[Sequence[Framework]], offered: Sequence[Gpu]) -> Reason | None:
    """Return why the frameworks of one of the jobs can use none of a machine's cards; None if all jobs can."""
    kinds = [derive_cards([gpu]) for gpu in offered]
    for frameworks in jobs:
        faults = [cards.platform and describe_unusable_gpu(frameworks, cards) for cards in kinds]
        if faults and all(faults):
            hint = f"change the dependencies, or add another machine; -e {GPU_CHECK_VARIABLE}=off runs it as it is"
            return Reason("gpu_build", faults[0], "gpus", available=offered[0].kind, hint=hint)
    return None


def _is_pytorch(image: str) -> bool:
    return "torch" in image.rpartition("/")[2]
