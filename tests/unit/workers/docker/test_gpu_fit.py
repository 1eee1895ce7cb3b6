"""Whether an image, a toolkit, an engine and a driver's options fit the GPU work of a machine."""

from types import SimpleNamespace

import pytest

from deployments.ensemble.workload.model import Workload
from deployments.rules.cuda import ANY_MINOR, derive_cards
from dmsweb.launch.doctor.gpu import check_gpu_suspend, check_toolkit_version
from node.machines.rules.engines import EngineTraits
from node.machines.rules.gpus import NVIDIA_HOOK, Gpu
from tests.support.nvidia import emulate_driver, make_gpu_facts
from workers.docker.gpu import choose_gpu_options, must_avoid_toolkit
from workers.docker.rules.cuda import COMPAT_FOLDER, check_cuda
from workers.executors.base import ExecutorError


def check_image(image, variables=(), **traits):
    card = {"vendor": "NVIDIA", "model": "NVIDIA GeForce", "cuda": "13.0"} | traits
    return check_cuda(SimpleNamespace(workload=Workload(image=image), gpus=(card,)), variables)


@pytest.mark.parametrize(
    ("image", "capability", "advice"),
    [
        ("pytorch:2.2.1-cuda12.1", "12.0", "CUDA 12.8 or later"),
        ("vllm:v1-cu130", "6.1", "for CUDA 12.6"),
        ("pytorch/pytorch:2.11.0-cuda12.8-cudnn9-runtime", "6.1", "needs compute capability 7.5.*CUDA 12.6"),
        ("pytorch/pytorch:2.11.0-cuda12.8-cudnn9-runtime", "7.0", "needs compute capability 7.5"),
        ("pytorch/pytorch:2.9.1-cuda12.8-cudnn9-runtime", "6.1", "needs compute capability 7.0"),
        ("lab/torch:cu129", "5.2", "needs compute capability 7.0"),
    ],
)
def test_image_without_kernels_for_the_gpu_is_refused(image, capability, advice):
    with pytest.raises(ExecutorError, match=advice):
        check_image(image, compute_capability=capability)
    assert not check_image(image, compute_capability="8.6").notes


@pytest.mark.parametrize(
    ("image", "capability"),
    [
        ("pytorch:2.11.0-cuda12.6", "6.1"),
        ("pytorch:2.10.0-cuda12.8", "7.0"),
        ("pytorch:2.11.0-cuda12.8", "7.5"),
    ],
)
def test_pytorch_runs_on_the_oldest_generation_of_its_build(image, capability):
    assert not check_image(image, compute_capability=capability).notes


def test_newer_image_that_may_include_pytorch_runs_on_an_old_card_with_a_note():
    (note,) = check_image("train:1", ["CUDA_VERSION=12.8.1"], compute_capability="6.1").notes
    assert "use an image for CUDA 12.6" in note


@pytest.mark.parametrize(
    ("driver_cuda", "capabilities", "expected"),
    [
        ("13.0", ["6.1"], ((10, 0), (12, 6))),
        ("11.4", ["6.1"], ((10, 0), (11, ANY_MINOR))),
        ("12.4", ["8.9"], ((11, 0), (12, ANY_MINOR))),
        ("13.1", ["12.0"], ((12, 8), (13, ANY_MINOR))),
        ("13.0", ["12.0", "6.1"], ((12, 8), (12, 6))),
        ("13.0", ["8.6", ""], ((), ())),
        ("", ["8.6"], ((), ())),
        ("13.0", [], ((), ())),
    ],
)
def test_torch_builds_must_fit_the_driver_and_every_card(driver_cuda, capabilities, expected):
    gpus = [{"vendor": "NVIDIA", "cuda": driver_cuda, "compute_capability": value} for value in capabilities]
    cards = derive_cards([Gpu.parse(gpu) for gpu in gpus])
    assert (cards.oldest_cuda, cards.newest_cuda) == expected


def test_older_image_that_may_include_ptx_runs_with_a_note():
    (note,) = check_image("train:1", ["CUDA_VERSION=12.4.1"], compute_capability="12.0").notes
    assert "no kernel image is available" in note


@pytest.mark.parametrize(("model", "folder"), [("NVIDIA GeForce RTX 4090", COMPAT_FOLDER), ("NVIDIA L4", "")])
def test_forward_compatibility_library_is_hidden_only_from_geforce(model, folder):
    fit = check_image("vllm:1", ["NVIDIA_REQUIRE_CUDA=cuda>=12.9"], model=model, cuda="12.4")
    assert fit.hidden_folder == folder


@pytest.mark.parametrize(
    ("version", "is_unsafe"),
    [("1.17.8", True), ("1.9.0", True), ("", True), ("1.19.1", False), ("1.20.0", False)],
)
def test_only_guests_avoid_a_toolkit_with_a_known_escape(tmp_path, monkeypatch, version, is_unsafe):
    hook = tmp_path / NVIDIA_HOOK
    hook.write_text(f"#!/bin/sh\necho NVIDIA Container Runtime Hook version {version}\n")
    hook.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    engine = SimpleNamespace(is_local=True, traits=EngineTraits())
    for is_guest in (True, False):
        order = SimpleNamespace(is_guest=is_guest, node_did="did:key:node", gpus=[make_gpu_facts(0)])
        assert must_avoid_toolkit(engine, order) == (is_guest and is_unsafe)
    assert (check_toolkit_version() is not None) == is_unsafe


def test_avoiding_the_toolkit_also_avoids_its_runtime_and_cdi(tmp_path):
    traits = EngineTraits(cdi_devices=frozenset({f"nvidia.com/gpu={make_gpu_facts(0)['uuid']}"}))
    engine = SimpleNamespace(is_local=True, runtimes=("nvidia", "runc"), traits=traits)
    driver = emulate_driver(tmp_path)
    options = choose_gpu_options(engine, [make_gpu_facts(0)], driver, avoid_toolkit=True)
    assert set(options) == {"Devices", "Mounts", "Runtime"}
    assert options["Runtime"] == "runc"
    with pytest.raises(ExecutorError, match="update nvidia-container-toolkit"):
        choose_gpu_options(engine, [make_gpu_facts(0, uuid="MIG-1")], driver, avoid_toolkit=True)


def choose_options_with_selinux(folder, files, gpu, *, rootless=False):
    for name, text in files.items():
        (file := folder / "sys/fs/selinux" / name).parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    traits = EngineTraits(selinux=True, rootless=rootless)
    engine = SimpleNamespace(is_local=True, runtimes=("runc", "nvidia"), traits=traits)
    order = SimpleNamespace(is_guest=False, gpus=[gpu])
    avoid_toolkit = must_avoid_toolkit(engine, order)
    return choose_gpu_options(engine, order.gpus, emulate_driver(folder), avoid_toolkit=avoid_toolkit)


@pytest.mark.parametrize(
    ("files", "members"),
    [
        ({"enforce": "1", "booleans/container_use_xserver_devices": "0 1"}, {"Devices", "Mounts"}),
        ({"enforce": "1", "booleans/container_use_xserver_devices": "1 1"}, {"Devices", "DeviceRequests"}),
        ({"enforce": "1", "booleans/container_use_devices": "1 1"}, {"Devices", "DeviceRequests"}),
        ({"enforce": "0"}, {"Devices", "DeviceRequests"}),
    ],
)
def test_toolkit_is_avoided_where_selinux_denies_its_device_files(tmp_path, monkeypatch, files, members):
    monkeypatch.setenv("DMS_GPU_ROOT", str(tmp_path))
    assert set(choose_options_with_selinux(tmp_path, files, make_gpu_facts(0))) == members


@pytest.mark.parametrize(
    ("gpu", "rootless"), [(make_gpu_facts(0), True), (make_gpu_facts(0, uuid="MIG-1"), False)]
)
def test_start_is_refused_where_selinux_would_hide_the_gpu(tmp_path, monkeypatch, gpu, rootless):
    monkeypatch.setenv("DMS_GPU_ROOT", str(tmp_path))
    with pytest.raises(ExecutorError, match="setsebool -P container_use_xserver_devices on"):
        choose_options_with_selinux(tmp_path, {"enforce": "1"}, gpu, rootless=rootless)


@pytest.mark.parametrize(("version", "member"), [("4.9.3", "Devices"), ("5.4.2", "DeviceRequests")])
def test_podman_gets_cdi_requests_only_where_it_acts_on_them(tmp_path, monkeypatch, version, member):
    (tmp_path / "nvidia.yaml").write_text(
        f"kind: nvidia.com/gpu\ndevices:\n- name: {make_gpu_facts(0)['uuid']}\n"
    )
    monkeypatch.setattr("node.machines.rules.engines.CDI_FOLDERS", (tmp_path,))
    engine = SimpleNamespace(is_local=True, runtimes=(), traits=EngineTraits(podman=True, version=version))
    assert member in choose_gpu_options(engine, [make_gpu_facts(0)], emulate_driver(tmp_path))


@pytest.mark.parametrize(("preserve", "notifiers", "ok"), [(0, 0, False), (1, 0, True), (0, 1, True)])
def test_doctor_reports_a_driver_that_discards_gpu_memory(tmp_path, monkeypatch, preserve, notifiers, ok):
    monkeypatch.setenv("DMS_GPU_ROOT", str(tmp_path))
    assert check_gpu_suspend() is None
    params = f"PreserveVideoMemoryAllocations: {preserve}\nUseKernelSuspendNotifiers: {notifiers}\n"
    files = {
        "sys/power/state": "freeze mem disk\n",
        "proc/driver/nvidia/params": params,
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
    assert check_gpu_suspend().ok == ok
