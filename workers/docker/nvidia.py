"""Gives containers NVIDIA GPUs: through NVIDIA's container toolkit, or without it as device files and libraries.

Either way a container sees the GPUs that its allocation holds, and no others. Its environment names them, too: programs
read `NVIDIA_VISIBLE_DEVICES`, and so does the toolkit, which would obey the image or the ensemble.
"""

import re
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from capabilities.rules.variables import drop_variables, parse_variables
from node.machines.rules.gpus import NVIDIA_HOOK, GpuDocument, normalize_pci_address
from workers.docker.rules.documents import HostConfig
from workers.executors.base import Cause, ExecutorError
from workers.probes.wsl import WSL_DEVICE, is_wsl

NVIDIA_DEVICES_VARIABLE: Final = "NVIDIA_VISIBLE_DEVICES"
CUDA_DEVICES_VARIABLE: Final = "CUDA_VISIBLE_DEVICES"
LIBRARY_PATH_VARIABLE: Final = "LD_LIBRARY_PATH"
NONE: Final = "void"
# Where images that are made for GPUs look for the driver.
LIBRARIES: Final = "/usr/local/nvidia/lib64"
PROGRAM: Final = "nvidia-smi"
# The parts of the driver for computing, video and monitoring. Those for screens would need more than libraries.
PARTS: Final = re.compile(
    r"lib(cuda|cudadebugger|nvcuvid|nvidia-(allocator|cfg|encode|gpucomp|ml|nvvm\d*|opencl|opticalflow|"
    r"pkcs11|pkcs11-openssl3|ptxjitcompiler|sandboxutils|tileiras))\.so(\.\d+)*"
)
_CACHED = re.compile(r"\s*(\S+) \(\S*,(?:x86-64|AArch64)\S*?(?:,[^)]*)?\) => (/\S+)")
SHARED: Final = ("nvidiactl", "nvidia-uvm", "nvidia-uvm-tools")
NEEDED: Final = ("nvidiactl", "nvidia-uvm")
WSL_FOLDER: Final = "/usr/lib/wsl"
HELP: Final = "install nvidia-container-toolkit on the machine"


@dataclass(frozen=True, slots=True)
class NvidiaDriver:
    """Where the machine's NVIDIA driver has its files."""

    devices: Path = Path("/dev")
    cards: Path = Path("/proc/driver/nvidia/gpus")
    loader: tuple[str, ...] = ("ldconfig", "-p")
    jetson: Path = Path("/etc/nv_tegra_release")
    wsl_folder: Path = Path(WSL_FOLDER)

    @classmethod
    def from_root(cls, root: Path) -> NvidiaDriver:
        """Return the driver whose files have their usual paths below `root`."""
        return cls(
            devices=root / "dev",
            cards=root / "proc/driver/nvidia/gpus",
            loader=("ldconfig", "-p", "-C", str(root / "etc/ld.so.cache")),
            jetson=root / "etc/nv_tegra_release",
            wsl_folder=root / WSL_FOLDER.lstrip("/"),
        )

    @property
    def is_wsl(self) -> bool:
        """Whether Windows has the cards. One device file then leads to all of them."""
        return is_wsl(self.devices)

    def build_passthrough_options(self, gpus: Sequence[GpuDocument]) -> HostConfig:
        """Return the members of HostConfig that hand these GPUs over. ExecutorError says what is missing."""
        if self.is_wsl:
            return self._build_host_config(
                [WSL_DEVICE], [(WSL_FOLDER, self.wsl_folder), (LIBRARIES, self.wsl_folder / "lib")]
            )
        names = [*(f"nvidia{self._read_device_minor(gpu)}" for gpu in gpus), *SHARED]
        self._ensure_device_files()
        missing = next((name for name in (*names[: len(gpus)], *NEEDED) if not self._has_device(name)), "")
        if missing:
            detail = f"the NVIDIA driver has no {self.devices / missing}; `nvidia-modprobe -u -c 0` makes it"
            raise ExecutorError(Cause.START_FAILED, detail)
        mounts = [(f"{LIBRARIES}/{name}", path) for name, path in self._list_libraries()]
        if not mounts:
            raise ExecutorError(Cause.START_FAILED, f"the libraries of the NVIDIA driver are missing; {HELP}")
        return self._build_host_config(names, mounts)

    def _build_host_config(self, names: Sequence[str], mounts: list[tuple[str, Path]]) -> HostConfig:
        if program := shutil.which(PROGRAM):
            mounts.append((f"/usr/bin/{PROGRAM}", Path(program)))
        return {
            "Devices": self._build_device_mappings(names),
            "Mounts": [
                {"Type": "bind", "Source": str(path.resolve()), "Target": target, "ReadOnly": True}
                for target, path in mounts
            ],
        }

    def build_device_options(self, gpus: Sequence[GpuDocument]) -> HostConfig:
        """Return the members of HostConfig that name the device files which the toolkit hands over, as far as known.

        The engine does not know what the toolkit's hook has allowed. Whenever the rules for devices are written again,
        as by `systemctl daemon-reload`, a container keeps only the devices that are named.
        """
        self._ensure_device_files()
        names = []
        for gpu in gpus:
            # A slice has no device file here, so the engine gets that of its card.
            card = {**gpu, "uuid": ""} if str(gpu.get("uuid")).startswith("MIG-") else gpu
            with suppress(ExecutorError):
                names.append(f"nvidia{self._read_device_minor(card)}")
        return {"Devices": self._build_device_mappings([*names, *SHARED])}

    def _build_device_mappings(self, names: Sequence[str]) -> list[dict[str, str]]:
        return [
            {
                "PathOnHost": str(self.devices / name),
                "PathInContainer": f"/dev/{name}",
                "CgroupPermissions": "rw",
            }
            for name in dict.fromkeys(names)
            if self._has_device(name)
        ]

    def _has_device(self, name: str) -> bool:
        return (self.devices / name).exists()

    def _ensure_device_files(self) -> None:
        """Make the device files that the driver makes only when a program first computes."""
        program = shutil.which("nvidia-modprobe")
        if program and not all(map(self._has_device, NEEDED)):
            subprocess.run([program, "-u", "-c", "0"], capture_output=True, timeout=30, check=False)

    def _read_device_minor(self, gpu: GpuDocument) -> str:
        """Return the number in the name of the GPU's device file."""
        uuid, address = str(gpu.get("uuid") or ""), str(gpu.get("pci_address") or "")
        if uuid.startswith("MIG-"):
            raise ExecutorError(
                Cause.START_FAILED, f"containers get a slice of a GPU only by NVIDIA's toolkit; {HELP}"
            )
        for card in sorted(self.cards.glob("*/information")):
            pairs = (line.partition(":") for line in card.read_text(errors="replace").splitlines())
            facts = {name.strip(): value.strip() for name, _, value in pairs}
            if uuid == facts.get("GPU UUID") or (
                address and normalize_pci_address(address) == normalize_pci_address(card.parent.name)
            ):
                return facts["Device Minor"]
        raise ExecutorError(Cause.START_FAILED, f"the NVIDIA driver does not know the GPU {uuid or address}")

    def _list_libraries(self) -> Iterator[tuple[str, Path]]:
        """Yield the name and the file of each library, as the machine's own programs find them."""
        program = shutil.which(self.loader[0], path="/usr/sbin:/sbin:/usr/bin:/bin") or self.loader[0]
        try:
            output = subprocess.run(
                [program, *self.loader[1:]], capture_output=True, text=True, timeout=30, check=False
            ).stdout
        except OSError:
            return
        seen = set()
        for line in output.splitlines():
            match = _CACHED.match(line)
            if match and PARTS.fullmatch(match[1]) and match[1] not in seen:
                seen.add(match[1])
                yield match[1], Path(match[2])


def has_toolkit(runtimes: Sequence[str]) -> bool:
    """Say whether an engine with these runtimes can give GPUs by itself."""
    return "nvidia" in runtimes or shutil.which(NVIDIA_HOOK) is not None


def build_jetson_options(runtimes: Sequence[str]) -> HostConfig:
    """Return the members of HostConfig that give a Jetson's GPU. Its toolkit works only as the engine's runtime."""
    if "nvidia" not in runtimes:
        detail = "a Jetson's GPU needs the runtime nvidia; run `nvidia-ctk runtime configure` on the machine"
        raise ExecutorError(Cause.START_FAILED, detail)
    if runtimes[0] not in ("runc", "nvidia"):  # the node's owner has chosen it to confine containers
        raise ExecutorError(Cause.START_FAILED, f"the runtime {runtimes[0]} cannot give the GPU of a Jetson")
    return {"Runtime": "nvidia"}


def build_toolkit_request(gpus: Sequence[GpuDocument]) -> HostConfig:
    """Return the members of HostConfig that ask the toolkit for these GPUs."""
    return {
        "DeviceRequests": [
            {"Driver": "nvidia", "DeviceIDs": list_device_ids(gpus), "Capabilities": [["gpu"]]}
        ]
    }


def build_gpu_environment(
    entries: Sequence[str],
    gpus: Sequence[GpuDocument],
    *,
    library_path: str | None = None,
    sees_all: bool = False,
) -> list[str]:
    """Return the environment of a container that holds these GPUs, or none.

    CUDA numbers the GPUs that a container sees from 0, and some programs understand only numbers there. Whoever wants a
    part of their GPUs may choose other ones. `library_path`: where the image looks for libraries, if it gets those of
    the driver. `sees_all`: the cards cannot be separated, so only these variables keep CUDA to the right ones.
    """
    workload_variables = parse_variables(entries)
    gpu_variables = {NVIDIA_DEVICES_VARIABLE: ",".join(list_device_ids(gpus)) or NONE}
    if gpus and sees_all:
        gpu_variables[CUDA_DEVICES_VARIABLE] = gpu_variables[NVIDIA_DEVICES_VARIABLE]
    elif gpus:
        gpu_variables[CUDA_DEVICES_VARIABLE] = workload_variables.get(CUDA_DEVICES_VARIABLE) or ",".join(
            map(str, range(len(gpus)))
        )
    if library_path is not None:
        places = (LIBRARIES, workload_variables.get(LIBRARY_PATH_VARIABLE, library_path))
        gpu_variables[LIBRARY_PATH_VARIABLE] = ":".join(place for place in places if place)
    kept = drop_variables(entries, gpu_variables)
    return kept + [f"{name}={value}" for name, value in gpu_variables.items()]


def list_device_ids(gpus: Sequence[GpuDocument]) -> list[str]:
    """Return the names by which NVIDIA's toolkit and CUDA know these GPUs."""
    # The UUID of a Jetson's GPU has no such beginning, and the toolkit knows that GPU only by its index.
    uuids = [str(gpu.get("uuid")) for gpu in gpus]
    return [
        uuid if uuid.startswith(("GPU-", "MIG-")) else str(gpu.get("index", ""))
        for uuid, gpu in zip(uuids, gpus, strict=True)
    ]
