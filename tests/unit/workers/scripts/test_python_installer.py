"""The installer's decisions about PyTorch, its reading of uv's output, and the node's reading of its report."""

import ast
import os
import re
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.examples import count_examples
from tests.support.folders import write_files
from tests.support.require import ROOT
from workers.scripts.installer import gpu_builds
from workers.scripts.installer.gpu_builds import list_torch_backends, require_usable_gpu
from workers.scripts.installer.job_environment import choose_progress_variables
from workers.scripts.installer.project import Project
from workers.scripts.installer.protocol import InstallError, Order, Report, Step
from workers.scripts.installer.resolution import Resolution, parse_requirements
from workers.scripts.installer.shared_environment import SharedEnvironment
from workers.scripts.installer.uv import Uv
from workers.scripts.installer.uv_lock import UvLock
from workers.scripts.installer.uv_project import UvProject
from workers.scripts.jobs import read_report
from workers.scripts.rules import describe_progress
from workers.scripts.runtime import list_runtime_files

CUDA_13 = {"torch": "2.11.0", "nvidia-cuda-runtime": "13.0.96"}
CUDA_12_1 = {"torch": "2.2.0", "nvidia-cuda-runtime-cu12": "12.1.105"}


def build_order(platform="", oldest=(), newest=()) -> Order:
    return Order(
        "/cache", "report", "/work", gpu_platform=platform, oldest_cuda=[*oldest], newest_cuda=[*newest]
    )


RTX_3070, OLD_DRIVER = build_order("cuda", (11, 0), (13, 99)), build_order("cuda", (11, 0), (12, 99))
GTX_1080, RTX_5070 = build_order("cuda", (10, 0), (12, 6)), build_order("cuda", (12, 8), (13, 99))


@pytest.mark.parametrize(
    ("order", "versions", "chosen"),
    [
        (RTX_3070, CUDA_13, []),
        (OLD_DRIVER, CUDA_13, ["cu126", "cu128"]),
        (GTX_1080, CUDA_13, ["cu126", "cu124"]),
        (GTX_1080, CUDA_12_1, []),
        (RTX_5070, CUDA_12_1, ["cu132", "cu130"]),
        (build_order("cuda", (12, 8), (12, 99)), CUDA_13, ["cu128", "cu129"]),
        (build_order("cuda"), {"torch": "2.9.1"}, ["auto"]),
        (RTX_3070, {"torch": "2.9.1"}, ["cu132", "cu130"]),
        (RTX_3070, {"torch": "2.9.1+cpu"}, []),
        (build_order(), CUDA_13, ["cpu"]),
        (build_order("xpu"), CUDA_13, ["xpu"]),
        (build_order("hip"), CUDA_13, ["rocm7.2", "rocm7.1"]),
        (RTX_3070, {"numpy": "2.0"}, []),
    ],
)
def test_pytorch_gets_another_build_only_if_the_usual_one_does_not_fit(order, versions, chosen):
    assert list_torch_backends(order, versions)[:2] == chosen


@pytest.mark.parametrize(
    ("order", "build", "cause"),
    [
        (
            RTX_3070,
            "cuda: Optional[str] = None\nhip = None",
            "it is built for the CPU; take torch from .*cu132",
        ),
        (GTX_1080, "cuda: Optional[str] = '12.8'", "CUDA 12.8 does not fit the card or its driver"),
        (RTX_5070, "cuda = '12.1'", "CUDA 12.1 is too old for the card"),
        (RTX_3070, "cuda = None\nhip: Optional[str] = '6.4.1'", "another vendor"),
    ],
)
def test_start_is_refused_if_its_pytorch_cannot_use_the_card(order, build, cause, tmp_path, monkeypatch):
    write_files(tmp_path, {"torch/version.py": f"__version__ = '2.9'\n{build}\n"})
    with pytest.raises(InstallError, match=cause):
        require_usable_gpu(order, {"torch": "2.9"}, tmp_path)
    assert require_usable_gpu(build_order(), {"torch": "2.9"}, tmp_path) == []
    monkeypatch.setenv("DMS_GPU_CHECK", "off")
    assert require_usable_gpu(order, {"torch": "2.9"}, tmp_path) == []


def test_framework_without_gpu_libraries_is_refused_unless_another_can_use_the_card(tmp_path):
    write_files(tmp_path, {"torch/version.py": "cuda = None\nhip = '6.4.1'"})
    with pytest.raises(InstallError, match=re.escape("ask for jax[cuda12]")):
        require_usable_gpu(RTX_3070, {"jax": "0.7"}, tmp_path)
    (warning,) = require_usable_gpu(build_order("hip"), {"jax": "0.7", "torch": "2.9"}, tmp_path)
    assert warning.startswith("jax 0.7 cannot use the GPU")


def test_start_needs_cuda_to_initialize_once_after_each_boot(tmp_path, monkeypatch):
    def start(*, is_driver_working):
        monkeypatch.setattr(gpu_builds, "_INITIALIZE_CUDA", f"raise SystemExit({not is_driver_working})")
        return require_usable_gpu(replace(RTX_3070, cache=str(tmp_path)), {"torch": "2.9"}, tmp_path)

    write_files(tmp_path, {"torch/version.py": "cuda = '12.8'", "boot": "first"})
    monkeypatch.setattr(gpu_builds, "BOOT_ID", tmp_path / "boot")

    with pytest.raises(InstallError, match="CUDA does not start"):
        start(is_driver_working=False)
    assert start(is_driver_working=True) == start(is_driver_working=False) == []

    (tmp_path / "boot").write_text("second")
    with pytest.raises(InstallError, match="CUDA does not start"):
        start(is_driver_working=False)


def test_rich_is_made_to_draw_in_a_log_only_for_lightning():
    assert choose_progress_variables({"lightning", "rich"})["TTY_COMPATIBLE"] == "1"
    assert choose_progress_variables({"typer", "rich"}) == choose_progress_variables({"lightning"}) == {}


COMMIT = "0123456789" * 4
SHARED = ["six==1.17.0", "jax[cuda12]==0.7 ; sys_platform == 'linux'", "a @ https://example.org/a.whl"]
FROM_GIT = f"tools[x] @ git+https://example.org/t.git@{COMMIT}#subdirectory=p"
LOCAL = ["-e .", "./libs/a", "-e file:///work/b", "c @ file:///work/c", "wheels/d-1-py3-none-any.whl"]


@settings(max_examples=count_examples(100), deadline=None, derandomize=True)
@given(
    st.dictionaries(
        st.sampled_from([*SHARED, FROM_GIT, *LOCAL]), st.sampled_from(["", "http://a/", "file:///b"])
    )
)
def test_output_of_uv_is_split_into_shared_and_local_packages(indexes):
    lines = [f"{text}\n    # from {index}" if index else text for text, index in indexes.items()]
    resolution = Resolution(parse_requirements("\n".join(["# by uv", "--no-index", "", *lines])))

    shared = {text: index for index, texts in resolution.group_shared_by_index().items() for text in texts}
    assert shared == {text: index for text, index in indexes.items() if text not in LOCAL}
    assert resolution.list_local() == [text for text in indexes if text in LOCAL]
    assert resolution.map_commits() == ({"tools": COMMIT} if FROM_GIT in indexes else {})


def test_progress_changes_only_while_the_installer_works():
    assert describe_progress(Report(Step.RESOLVING)) == "resolving packages"
    assert (
        describe_progress(Report(Step.INSTALLING, 3 << 30, 61))
        == "installing packages: 3 GiB downloaded in 1:01"
    )
    assert describe_progress(Report(Step.BUILDING, 900, 2)) == "installing the project: 0:02"


def test_node_reads_only_a_plain_valid_report(tmp_path: Path):
    valid = '{"step": "ready"}'
    forged = '{"step": "ready", "pins": {"inputs": "a", "python": "3", "versions": {"-r": "x"}}}'
    write_files(tmp_path, {"reports/valid": valid, "reports/forged": forged, "reports/cut": valid[:9]})
    (tmp_path / "reports/link").symlink_to("valid")
    os.mkfifo(tmp_path / "reports/pipe")
    (tmp_path / "other").mkdir()
    (tmp_path / "other/reports").symlink_to(tmp_path / "reports")

    assert read_report(tmp_path, "valid") == Report(Step.READY)
    assert [read_report(tmp_path, name) for name in ("forged", "cut", "link", "pipe", "missing")] == [
        None
    ] * 5
    assert read_report(tmp_path / "other", "valid") is None


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_requirements_from_powershell_keep_their_index_and_included_files(encoding, tmp_path):
    (tmp_path / "requirements.txt").write_text("-i https://a.test/simple\r\n-r base.txt\r\n", encoding)

    def read_project(included: str) -> Project:
        (tmp_path / "base.txt").write_text(included, encoding)
        return Project(Order("/cache", "report", str(tmp_path), dependencies="requirements.txt"))

    assert read_project("six").list_index_options()[:2] == ["-i", "https://a.test/simple"]
    assert read_project("six==1.16").digest != read_project("six==1.17").digest


def test_installer_needs_only_its_own_files_and_python_3_8():
    files = {name: path for name, path in list_runtime_files().items() if name.endswith(".py")}
    for name, path in files.items():
        for node in ast.walk(ast.parse(path.read_text(), feature_version=(3, 8))):
            if isinstance(node, ast.ImportFrom) and node.module.partition(".")[0] not in {
                *sys.stdlib_module_names,
                "pip",
            }:
                module = node.module.replace(".", "/")
                assert {f"{module}.py", f"{module}/__init__.py"} & files.keys(), name


def test_site_is_installed_with_the_uv_that_its_jobs_get():
    locks = [(ROOT / name).read_text() for name in ("requirements.txt", "requirements/uv.txt")]
    assert len({re.search(r"^uv==(\S+)", lock, re.MULTILINE)[1] for lock in locks}) == 1


def test_members_of_a_workspace_without_a_lock_do_not_share_an_environment(tmp_path):
    write_files(tmp_path, {"pyproject.toml": '[tool.uv.workspace]\nmembers = ["train", "plot"]'})
    for name in ("train", "plot"):
        write_files(tmp_path / name, {"pyproject.toml": f'[project]\nname = "{name}"'})

    def locate_environment(member: str) -> Path:
        project = Project(Order("/cache", "report", str(tmp_path / member), "pyproject.toml"))
        uv_project = UvProject(project, Uv(project.folder), tmp_path)
        resolution = Resolution(uv_lock=UvLock("the lock of all members"))
        return SharedEnvironment(tmp_path, project, uv_project, resolution).folder

    assert locate_environment("train") == locate_environment("train") != locate_environment("plot")
