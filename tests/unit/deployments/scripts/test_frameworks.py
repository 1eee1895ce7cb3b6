"""Which cards the kept and locked versions of a job can use."""

import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from deployments.ensemble.workload.python import PythonEnvironment
from deployments.rules.cuda import derive_cards
from deployments.scripts.frameworks import Framework, describe_unusable_gpu
from deployments.scripts.locked_frameworks import (
    find_kept_frameworks,
    find_locked_frameworks,
    find_pinned_frameworks,
)
from node.machines.rules.gpus import Gpu, GpuTraits
from tests.support.examples import count_examples

CARDS = {
    name: derive_cards([Gpu(vendor=vendor, traits=GpuTraits(cuda=cuda, compute_capability=capability))])
    for name, vendor, cuda, capability in [
        ("gtx10", "NVIDIA", "13.0", "6.1"),
        ("v100", "NVIDIA", "13.0", "7.0"),
        ("rtx30-550", "NVIDIA", "12.4", "8.6"),
        ("rtx30-580", "NVIDIA", "13.0", "8.6"),
        ("rtx50", "NVIDIA", "13.0", "12.0"),
        ("radeon", "AMD", "", ""),
    ]
}
ALL = " ".join(CARDS)
NVIDIA = ALL.removesuffix(" radeon")
CUDA_13 = "rtx30-580 rtx50"


def list_usable_cards(frameworks: list[Framework] | None) -> str:
    return " ".join(
        name for name, cards in CARDS.items() if not describe_unusable_gpu(frameworks or (), cards)
    )


def read_project(files: dict[str, str], **options: tuple[str, ...]) -> list[Framework]:
    python = PythonEnvironment(dependencies=next(iter(files)), **options)
    locked = find_locked_frameworks(python, lambda name: files.get(name, ""))
    return find_pinned_frameworks(python, lambda name: files.get(name, "")) if locked is None else locked


def format_lock(*packages: str, root: str = 'dependencies = [{ name = "torch" }]') -> str:
    """Each package is `name version dependency...`."""
    entries = [f'[[package]]\nname = "lab"\nsource = {{ virtual = "." }}\n{root}\n']
    for name, version, *needs in map(str.split, packages):
        dependencies = ", ".join(f"{{ name = {json.dumps(need)} }}" for need in needs)
        wheels = 'wheels = [\n    { url = "https://example.org/a.whl", size = 1 },\n]'
        entries.append(
            f'[[package]]\nname = "{name}"\nversion = "{version}"\ndependencies = [{dependencies}]\n{wheels}\n'
        )
    return "\n".join(entries)


@pytest.mark.parametrize(
    ("versions", "usable"),
    [
        ({"torch": "2.16.0"}, CUDA_13),
        ({"torch": "2.16.0+rocm10.0"}, f"{CUDA_13} radeon"),
        ({"torch": "2.14.1+cu126"}, ALL),
        ({"torch": "2.14.1+rocm7.2"}, ALL),
        ({"torch": "2.5.1"}, "gtx10 v100 rtx30-550 rtx30-580 radeon"),
        ({"torch": "1.13.1"}, ALL),
        ({"jax": "0.8.0", "jax-cuda13-plugin": "0.8.0"}, CUDA_13),
        ({"jax": "0.8.0", "jax-cuda12-plugin": "0.8.0"}, NVIDIA),
        ({"jax": "0.8.0", "jax-rocm7-plugin": "0.8.0"}, "radeon"),
        ({"tensorflow": "2.20.0"}, NVIDIA),
        ({"torch": "2.16.0", "cupy-cuda12x": "14.0"}, ALL),
        ({"numpy": "2.4"}, ALL),
    ],
)
def test_kept_versions_leave_the_build_of_pytorch_to_the_machine(
    versions: dict[str, str], usable: str
) -> None:
    assert list_usable_cards(find_kept_frameworks(versions)) == usable


@pytest.mark.parametrize(
    ("packages", "usable"),
    [
        (
            ("torch 2.14.1 toolkit", "toolkit 13.0 nvidia-cuda-runtime", "nvidia-cuda-runtime 13.0.96"),
            CUDA_13,
        ),
        (
            ("torch 2.9.1 nvidia-cuda-runtime-cu12", "nvidia-cuda-runtime-cu12 12.8.90"),
            "v100 rtx30-550 rtx30-580 rtx50",
        ),
        (("torch 2.11.0+cu128",), "rtx30-550 rtx30-580 rtx50"),
        (("torch 2.14.1", "torch 2.14.1+cu126"), "gtx10 v100 rtx30-550 rtx30-580"),
        (("torch 2.14.1+rocm7.2",), "radeon"),
        (("torch 2.14.1+cpu",), ""),
        (("torch 2.14.1+cpu", "jax 0.8.0 jax-cuda12-plugin", "jax-cuda12-plugin 0.8.0"), ""),
        (("torch 2.14.1+cpu jax", "jax 0.8.0 jax-cuda12-plugin", "jax-cuda12-plugin 0.8.0"), NVIDIA),
        (("torch 2.14.1+own",), ALL),
    ],
)
def test_lock_fixes_the_build(packages: tuple[str, ...], usable: str) -> None:
    assert list_usable_cards(read_project({"uv.lock": format_lock(*packages)})) == usable


def test_only_the_selected_extra_of_a_lock_counts() -> None:
    root = """[package.optional-dependencies]
        cpu = [{ name = "torch", version = "2.14.1+cpu" }]
        amd = [{ name = "torch", version = "2.14.1+rocm7.2" }]"""
    files = {"uv.lock": format_lock("torch 2.14.1+cpu", "torch 2.14.1+rocm7.2", root=root)}
    usable = [list_usable_cards(read_project(files, extras=extras)) for extras in [(), ("cpu",), ("amd",)]]
    assert usable == [ALL, "", "radeon"]
    assert list_usable_cards(read_project(files, extras=("cpu",), additions=("torch==2.9.1",))) == ALL


@pytest.mark.parametrize(
    ("files", "usable"),
    [
        ({"requirements.txt": "-r base.txt", "base.txt": "numpy\nTorch == 2.16.0  # why\n"}, CUDA_13),
        ({"requirements.txt": "torch>=2.16"}, ALL),
        ({"requirements.txt": "torch==2.16.0 ; sys_platform == 'darwin'"}, ALL),
        ({"requirements.txt": "torch==2.16.0\njax[cuda12]"}, ALL),
        ({"requirements.txt": "--extra-index-url https://example.org\ntorch==2.16.0"}, ALL),
        ({"pyproject.toml": "", "poetry.lock": '[[package]]\nname = "torch"\nversion = "2.16.0"'}, CUDA_13),
        ({"pylock.toml": '[[packages]]\nname = "torch"\nversion = "2.14.1+rocm7.2"'}, "radeon"),
        (
            {
                "train.py": "",
                "train.py.lock": '[manifest]\nrequirements = [{ name = "torch" }]\n'
                '[[package]]\nname = "torch"\nversion = "2.14.1+rocm7.2"',
            },
            "radeon",
        ),
    ],
)
def test_other_kinds_of_files_count_as_far_as_they_are_certain(files: dict[str, str], usable: str) -> None:
    assert list_usable_cards(read_project(files)) == usable


def test_refusal_names_the_release_and_the_index_that_fit() -> None:
    assert describe_unusable_gpu(find_kept_frameworks({"torch": "2.16.0"}), CARDS["gtx10"]).endswith(
        "take torch<2.15 from the index https://download.pytorch.org/whl/cu126"
    )


@settings(max_examples=count_examples(200), deadline=None, derandomize=True)
@given(
    st.sampled_from(["uv.lock", "pylock.toml", "requirements.txt"]),
    st.lists(
        st.sampled_from(
            [
                *format_lock("torch 2.14.1+cpu torch").splitlines(),
                *(
                    "[[packages]]",
                    "package = 1",
                    "version = 2",
                    "torch==",
                    "torch==9+cu",
                    "-r requirements.txt",
                ),
            ]
        )
        | st.text(max_size=8)
    ),
)
def test_broken_file_is_left_to_the_installer(name: str, lines: list[str]) -> None:
    frameworks = read_project({name: "\n".join(lines)})
    assert {framework.name for framework in frameworks} <= {"torch"}
