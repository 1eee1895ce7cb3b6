"""The frameworks among a job's packages, and whether their builds can compute on its cards.

The site decides with this which machines may bid, and the installer whether the script starts. So it needs only the
standard library of Python 3.8.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

GPU_CHECK_VARIABLE: Final = "DMS_GPU_CHECK"
# The platforms of NVIDIA, AMD and Intel, as PyTorch calls them.
CUDA, HIP, XPU = "cuda", "hip", "xpu"
TORCH_INDEX: Final = "https://download.pytorch.org/whl/"
_STILL_BUILT: Final = (99, 0)
# uv's names for PyTorch's indexes, each with its first and last release. For each platform, the best comes first.
TORCH_BACKENDS: Final = {
    "cu132": ((2, 12), _STILL_BUILT),
    "cu130": ((2, 9), _STILL_BUILT),
    "cu126": ((2, 6), (2, 14)),
    "cu128": ((2, 7), (2, 11)),
    "cu129": ((2, 8), (2, 13)),
    "cu124": ((2, 4), (2, 6)),
    "cu121": ((2, 1), (2, 5)),
    "cu118": ((2, 0), (2, 7)),
    "rocm7.2": ((2, 11), (2, 14)),
    "rocm7.1": ((2, 10), (2, 12)),
    "rocm6.4": ((2, 8), (2, 9)),
    "rocm6.3": ((2, 7), (2, 9)),
    "rocm6.2.4": ((2, 6), (2, 7)),
    "rocm6.2": ((2, 5), (2, 5)),
    "rocm6.1": ((2, 4), (2, 6)),
    "rocm6.0": ((2, 3), (2, 4)),
    "xpu": ((2, 6), _STILL_BUILT),
}
# In these releases, the builds for CUDA 12.8 and 12.9 still have code for the V100.
TORCH_WITH_VOLTA: Final = ((2, 8), (2, 9), (2, 10))
# These packages exist to compute on a GPU, but nothing here knows on which.
_OTHER_GPU_PACKAGE: Final = re.compile(
    r"(amd-)?cupy.*|cu(df|ml)-.*|numba-cuda|py(cuda|opencl)|intel-extension-for-.*|(onnx|paddle|tensorflow|faiss).*-(gpu|rocm).*"
)
_RELEASE: Final = re.compile(r"([0-9]{1,4})\.([0-9]{1,4})")
_CUDA_TAG: Final = re.compile(r"cu([0-9]{1,2})([0-9])")
_JAX_PLUGIN: Final = re.compile(r"jax-(?:cuda([0-9]{2})|rocm).*")
_CUDNN: Final = re.compile(r"nvidia-cudnn(?:-cu([0-9]{2}))?")


class Cards(NamedTuple):
    """The GPUs of a job. The bounds are those for the CUDA of PyTorch's builds; empty if they are unknown."""

    platform: str = ""
    oldest_cuda: Sequence[int] = ()
    newest_cuda: Sequence[int] = ()
    is_volta: bool = False


class Build(NamedTuple):
    """The platform that a package is built for, or none for the CPU. `cuda` has as many numbers as are known."""

    platform: str = ""
    cuda: tuple[int, ...] = ()


class Framework(NamedTuple):
    """A framework in a job, with the builds that the job may get."""

    name: str
    version: str
    builds: tuple[Build, ...]

    def can_use(self, cards: Cards) -> bool:
        """Say whether one of its builds can compute on the cards."""
        if cards.is_volta and self.name == "torch" and parse_release(self.version) in TORCH_WITH_VOLTA:
            cards = cards._replace(newest_cuda=cards.newest_cuda[:1])
        return any(fits_cards(build, cards) for build in self.builds)

    def describe_fault(self, cards: Cards) -> str:
        """Return why it cannot use the cards, and what to change."""
        versions = sorted(build.cuda for build in self.builds if build.platform == cards.platform)
        if not any(build.platform for build in self.builds):
            cause = "it is built for the CPU" if self.name == "torch" else "it lacks its GPU libraries"
        elif not versions:
            cause = "it is built for the cards of another vendor"
        elif versions[-1] < tuple(cards.oldest_cuda)[: len(versions[-1])]:
            cause = f"its CUDA {'.'.join(map(str, versions[-1]))} is too old for the card"
        else:
            cause = f"its CUDA {'.'.join(map(str, versions[-1]))} does not fit the card or its driver"
        return f"{self.name} {self.version} cannot use the GPU, because {cause}; {_advise(self.name, cards)}"


def _advise(name: str, cards: Cards) -> str:
    if name == "torch" and (backends := list_fitting_backends(cards)):
        last = TORCH_BACKENDS[backends[0]][1]
        limit = "" if last == _STILL_BUILT else f"<{last[0]}.{last[1] + 1}"
        return f"take torch{limit} from the index {TORCH_INDEX}{backends[0]}"
    if name == "torch" or cards.platform != CUDA:
        return "choose a build for this card"
    return "ask for jax[cuda12]" if name == "jax" else "ask for tensorflow[and-cuda]"


def is_gpu_check_off(variables: Mapping[str, str]) -> bool:
    """Say whether a job's variables let it run with packages that cannot use its GPU."""
    return variables.get(GPU_CHECK_VARIABLE, "").lower() in ("off", "0", "false", "no")


def fits_cards(build: Build, cards: Cards) -> bool:
    """Say whether a build has code for the cards, and runs with their driver."""
    if build.platform != cards.platform or not cards.newest_cuda:
        return build.platform == cards.platform
    oldest, newest = tuple(cards.oldest_cuda), tuple(cards.newest_cuda)
    return oldest[: len(build.cuda)] <= build.cuda and build.cuda[: len(newest)] <= newest


def list_fitting_backends(cards: Cards) -> list[str]:
    """Return uv's names for the indexes of PyTorch whose builds fit the cards, the best first."""
    return [name for name in TORCH_BACKENDS if fits_cards(parse_build_tag(name) or Build(), cards)]


def parse_release(version: str) -> tuple[int, ...]:
    """Return the first two numbers of a version; none if it has another form."""
    match = _RELEASE.match(version)
    return (int(match[1]), int(match[2])) if match else ()


def parse_build_tag(tag: str) -> Build | None:
    """Return the build that a tag such as cu126 names; None for a tag that PyTorch does not use."""
    if cuda := _CUDA_TAG.match(tag):
        return Build(CUDA, (int(cuda[1]), int(cuda[2])))
    platforms = {"cpu": "", "rocm": HIP, "xpu": XPU}
    return next((Build(platform) for prefix, platform in platforms.items() if tag.startswith(prefix)), None)


def list_locked_torch_builds(packages: Collection[tuple[str, str]]) -> list[Build]:
    """Return the builds of PyTorch among names and versions. PyPI's has no tag, but depends on its CUDA."""
    tags = {version.partition("+")[2] for name, version in packages if name == "torch"}
    builds = [build for build in map(parse_build_tag, sorted(tags)) if build]
    runtimes = (
        version for name, version in packages if name.startswith("nvidia-cuda-runtime") and "" in tags
    )
    return builds + [Build(CUDA, parse_release(version)) for version in sorted(runtimes)]


def list_published_torch_builds(version: str) -> list[Build]:
    """Return the builds from which the installer chooses for a version of PyTorch; none if they are unknown."""
    release = parse_release(version)
    tags = [name for name, (first, last) in TORCH_BACKENDS.items() if first <= release <= last]
    # The project may name an index that uv does not know.
    return [build for build in map(parse_build_tag, (*tags, version.partition("+")[2])) if build and tags]


def find_frameworks(
    versions: Mapping[str, str], torch_builds: Iterable[Build], *, image_has_cudnn: bool
) -> list[Framework]:
    """Return the frameworks among a job's packages. One about whose builds nothing is known can use any card."""
    anything = (Build(CUDA), Build(HIP), Build(XPU))
    cudnn = [
        Build(CUDA, (int(match[1]),) if match[1] else ()) for match in map(_CUDNN.match, versions) if match
    ]
    plugins = filter(None, map(_JAX_PLUGIN.match, versions))
    builds = {
        "torch": tuple(torch_builds) or anything,
        "jax": tuple(Build(CUDA, (int(match[1]),)) if match[1] else Build(HIP) for match in plugins),
        "tensorflow": (Build(CUDA),) if image_has_cudnn else tuple(cudnn),
        **dict.fromkeys(filter(_OTHER_GPU_PACKAGE.fullmatch, versions), anything),
    }
    if "+" in versions.get("jaxlib", ""):  # older releases have no plugins
        builds["jax"] = anything
    return [Framework(name, versions[name], builds[name]) for name in builds if name in versions]


def describe_unusable_gpu(frameworks: Sequence[Framework], cards: Cards) -> str:
    """Return why none of a job's frameworks can use the cards; empty if one can, or if it has none."""
    if any(framework.can_use(cards) for framework in frameworks):
        return ""
    return ". ".join(framework.describe_fault(cards) for framework in frameworks)
