"""Names the folders of a person's cache, and chooses the variables that lead a job's programs there.

A program gets a variable only if it finds its entries by their content or their version. Several projects have their
files at the same path, so a cache that goes by path and time would run one project's code in another. That rules out
PYTHONPYCACHEPREFIX, TORCH_EXTENSIONS_DIR, NUMBA_CACHE_DIR and HF_DATASETS_CACHE. XDG_CACHE_HOME and HF_HOME would move
those too, and Hugging Face's token.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Final

from capabilities.rules.variables import parse_variables

CACHE_PATH: Final = PurePosixPath("/.dms/cache")
XDG: Final = "XDG_CACHE_HOME"


@dataclass(frozen=True, slots=True)
class ProgramCache:
    """The part of the cache that one program uses.

    `usual_folder` is where the program keeps these files otherwise, below the user's home. With any of the
    `alternatives`, a job has chosen a folder itself.
    """

    variable: str
    folder: str
    usual_folder: str = ""
    alternatives: tuple[str, ...] = ()


# These libraries keep only their own downloads there.
LIBRARY_CACHES: Final = (
    ProgramCache("SCIKIT_LEARN_DATA", "scikit-learn", "scikit_learn_data"),
    ProgramCache("GENSIM_DATA_DIR", "gensim", "gensim-data"),
    ProgramCache("EASYOCR_MODULE_PATH", "easyocr", ".EasyOCR", ("MODULE_PATH",)),
    ProgramCache("TIKTOKEN_CACHE_DIR", "tiktoken", alternatives=("DATA_GYM_CACHE_DIR",)),
    ProgramCache("TFHUB_CACHE_DIR", "tensorflow-hub"),
)
# An image that has one of these in its user's home brings its own models.
MODEL_FOLDERS: Final = (
    ".cache/huggingface/hub",
    ".cache/torch/hub",
    *(cache.usual_folder for cache in LIBRARY_CACHES if cache.usual_folder),
)
PROGRAM_CACHES: Final = (
    ProgramCache("UV_CACHE_DIR", "uv", ".cache/uv", (XDG,)),
    ProgramCache("PIP_CACHE_DIR", "pip", ".cache/pip", (XDG,)),
    ProgramCache(
        "HF_HUB_CACHE",
        "huggingface",
        ".cache/huggingface/hub",
        (XDG, "HF_HOME", "HUGGINGFACE_HUB_CACHE", "TRANSFORMERS_CACHE"),
    ),
    ProgramCache("TORCH_HOME", "torch", ".cache/torch", (XDG,)),
    ProgramCache("TORCHINDUCTOR_CACHE_DIR", "inductor"),
    # Inductor keeps Triton's files in its own folder, unless this variable is set.
    ProgramCache("TRITON_CACHE_DIR", "triton", ".triton/cache", ("TRITON_HOME", "TORCHINDUCTOR_CACHE_DIR")),
    ProgramCache("CUDA_CACHE_PATH", "cuda", ".nv/ComputeCache"),
    *LIBRARY_CACHES,
)


def parse_user_id(user: str) -> int | None:
    """Return the uid in `USER[:GROUP]`, or None for a name that only the image can resolve."""
    name = user.partition(":")[0]
    if name in ("", "root"):
        return 0
    return int(name) if name.isdecimal() else None


def list_cache_variables(
    environment: Iterable[str], command: Sequence[str], own_places: Collection[str], home: str
) -> list[str]:
    """Return the variables to add to a job, which leave the folders alone that it has chosen itself.

    `environment` has the variables of the image and the job. A shell's `command` may set more. `own_places` are the
    paths at which the job has volumes or files, and `home` is the home folder of its user.
    """
    variables = parse_variables(environment)

    def is_set(name: str) -> bool:
        return name in variables or any(f"{name}=" in word for word in command)

    return [
        f"{cache.variable}={CACHE_PATH / cache.folder}"
        for cache in PROGRAM_CACHES
        if not any(map(is_set, (cache.variable, *cache.alternatives)))
        and not any(_overlaps_usual_folder(PurePosixPath(place), cache, home) for place in own_places)
    ]


def _overlaps_usual_folder(place: PurePosixPath, cache: ProgramCache, home: str) -> bool:
    """Say whether a path is in or above a program's usual folder."""
    folder = PurePosixPath(home, cache.usual_folder)
    return bool(cache.usual_folder) and (place.is_relative_to(folder) or folder.is_relative_to(place))
