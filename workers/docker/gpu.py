"""Turns the GPUs of an allocation into options of a container."""

import stat
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path

from node.machines.rules.engines import NVIDIA_KIND
from node.machines.rules.gpus import NVIDIA, GpuDocument, normalize_gpu_vendor
from node.machines.rules.nvidia_toolkit import UPDATE_HINT, find_unsafe_toolkit_version
from workers.docker import nvidia
from workers.docker.engine import Engine
from workers.docker.rules.documents import HostConfig
from workers.executors.base import DOCTOR_NODE, Cause, ExecutorError
from workers.executors.order import WorkOrder
from workers.probes import selinux

KFD = "/dev/kfd"
DRI = Path("/dev/dri")


def list_device_nodes(pci_address: str) -> list[str]:
    """Return the /dev/dri nodes of the GPU at `pci_address`, or all nodes where the kernel has no /dev/dri/by-path."""
    links = sorted((DRI / "by-path").glob(f"pci-{pci_address}-*")) if pci_address else []
    nodes = links or [*sorted(DRI.glob("renderD*")), *sorted(DRI.glob("card*"))]
    return [str(node.resolve()) for node in nodes]


def list_device_groups(paths: Iterable[str]) -> list[str]:
    """Return the numeric ids of the groups that own the device nodes.

    Names would not do, because images rarely know the groups `render` and `video`.
    """
    groups: set[int] = set()
    for path in paths:
        status = Path(path).stat()
        if stat.S_ISCHR(status.st_mode):
            groups.add(status.st_gid)
    return [str(group) for group in sorted(groups)]


def must_avoid_toolkit(engine: Engine, order: WorkOrder) -> bool:
    """Say whether a guest's image could escape through NVIDIA's toolkit, or SELinux would deny its device files."""
    has_nvidia_gpu = any(normalize_gpu_vendor(str(gpu.get("vendor"))) == NVIDIA for gpu in order.gpus)
    if not (has_nvidia_gpu and engine.is_local):
        return False
    has_guest_image = order.is_guest and order.node_did != DOCTOR_NODE
    return _are_host_devices_denied(engine) or (has_guest_image and bool(find_unsafe_toolkit_version()))


def _are_host_devices_denied(engine: Engine) -> bool:
    """Say whether SELinux keeps containers from the machine's own files /dev/nvidia*.

    The toolkit and rootless engines mount those files. An engine that runs as root makes new ones with the container's
    label, which need no further rights.
    """
    return engine.traits.selinux and selinux.denies_nvidia_devices()


def choose_gpu_options(
    engine: Engine, gpus: Sequence[GpuDocument], driver: nvidia.NvidiaDriver, *, avoid_toolkit: bool = False
) -> HostConfig:
    """Return the members of HostConfig that give these GPUs in the way that this engine understands."""
    if avoid_toolkit:  # CDI names run the toolkit's hooks, too
        return _build_options_without_toolkit(engine, gpus, driver)
    if names := _list_cdi_names(engine, gpus):
        return {"DeviceRequests": [{"Driver": "cdi", "DeviceIDs": names}]}
    if gpus and engine.is_local and driver.jetson.exists():
        return nvidia.build_jetson_options(engine.runtimes)
    toolkit = can_engine_provide_driver(engine, gpus)
    return build_gpu_options(gpus, driver=driver if engine.is_local or not toolkit else None, toolkit=toolkit)


def _build_options_without_toolkit(
    engine: Engine, gpus: Sequence[GpuDocument], driver: nvidia.NvidiaDriver
) -> HostConfig:
    needs_toolkit = driver.jetson.exists() or any(str(gpu.get("uuid")).startswith("MIG-") for gpu in gpus)
    if (needs_toolkit or engine.traits.rootless) and _are_host_devices_denied(engine):
        raise ExecutorError(
            Cause.START_FAILED,
            f"SELinux keeps containers from this GPU; the machine's owner must run `{selinux.ALLOW_NVIDIA_DEVICES}`",
        )
    if needs_toolkit:
        raise ExecutorError(
            Cause.START_FAILED,
            "this GPU needs NVIDIA's container toolkit, whose installed version is not safe for guests; "
            f"the machine's owner must {UPDATE_HINT}",
        )
    options = driver.build_passthrough_options(gpus)
    if engine.runtimes[:1] == ("nvidia",):  # as the default runtime, the toolkit would run anyway
        options["Runtime"] = "runc"
    return options


def can_engine_provide_driver(engine: Engine, gpus: Sequence[GpuDocument]) -> bool:
    """Say whether the engine brings NVIDIA's driver into a container with these GPUs. Otherwise the node does."""
    return _supports_device_request(engine) or bool(_list_cdi_names(engine, gpus))


def _supports_device_request(engine: Engine) -> bool:
    # Podman accepts NVIDIA's request and ignores it.
    return not engine.traits.podman and nvidia.has_toolkit(engine.runtimes)


def _list_cdi_names(engine: Engine, gpus: Sequence[GpuDocument]) -> list[str]:
    """Return the CDI names of the GPUs, if the engine knows each. Only a UUID is certain to fit.

    They go before the toolkit's hook, which refuses every container if the toolkit is set to `mode=cdi`.
    """
    if not gpus or any("NVIDIA" not in str(gpu.get("vendor")).upper() for gpu in gpus):
        return []
    if not engine.traits.accepts_cdi_requests:
        return []
    names = [str(gpu.get("uuid")) for gpu in gpus]
    # Podman on another machine does not list its names, but refuses one that it does not know.
    unseen = engine.traits.podman and not engine.is_local
    all_known = unseen or engine.traits.list_nvidia_cdi_names().issuperset(names)
    return [f"{NVIDIA_KIND}={name}" for name in names] if all_known else []


def build_gpu_options(
    gpus: Sequence[GpuDocument],
    *,
    list_nodes: Callable[[str], list[str]] = list_device_nodes,
    list_groups: Callable[[Iterable[str]], list[str]] = list_device_groups,
    driver: nvidia.NvidiaDriver | None = None,
    toolkit: bool = False,
) -> HostConfig:
    """Return the members of HostConfig that give exactly these GPUs. ExecutorError says what is impossible.

    Each GPU has the members of `node.machines.rules.resources.Gpu`: vendor, uuid, index, pci_address. `driver` knows
    the files of NVIDIA's GPUs, and hands them over unless the engine has the `toolkit` for that.
    """
    if not gpus:
        return {}
    vendors = {str(gpu.get("vendor", "")).upper() for gpu in gpus}
    if len(vendors) > 1:
        detail = f"a service cannot have GPUs of several vendors ({', '.join(sorted(vendors))}); ask for one vendor"
        raise ExecutorError(Cause.START_FAILED, detail)
    vendor = vendors.pop()
    if "NVIDIA" in vendor:
        if driver is None:
            return nvidia.build_toolkit_request(gpus)
        return (
            nvidia.build_toolkit_request(gpus) | driver.build_device_options(gpus)
            if toolkit
            else driver.build_passthrough_options(gpus)
        )
    if "AMD" in vendor or "INTEL" in vendor:
        paths = [KFD] if "AMD" in vendor else []
        for gpu in gpus:
            paths += list_nodes(str(gpu.get("pci_address", "")))
        paths = list(dict.fromkeys(paths))
        if not any(path.startswith(str(DRI)) for path in paths):
            raise ExecutorError(Cause.START_FAILED, f"no device below {DRI}; is the {vendor} driver loaded?")
        try:
            groups = list_groups(paths)
        except OSError as error:
            raise ExecutorError(
                Cause.START_FAILED, f"GPU device {error.filename}: {error.strerror}"
            ) from error
        devices = [{"PathOnHost": p, "PathInContainer": p, "CgroupPermissions": "rwm"} for p in paths]
        return {"Devices": devices, "GroupAdd": groups}
    raise ExecutorError(Cause.START_FAILED, f"containers cannot use GPUs of the vendor {vendor or 'unknown'}")
