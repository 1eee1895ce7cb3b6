"""Writes the files of a simulated machine: the driver's libraries and state, sysfs and device files.

A site with `Simulation.environment` loads the libraries through the real pynvml. The device files are links to
/dev/null, so containers really start, and each sees only the files of its cards.
"""

import ctypes
import os
import shutil
import subprocess
from dataclasses import dataclass, replace
from pathlib import Path

import pynvml
import pytest

from tests.support.gpus.machines import Card, Machine
from tests.support.require import require

LIBRARIES = ("libnvidia-ml.so.1", "libcuda.so.1")
SHARED_DEVICES = ("nvidiactl", "nvidia-uvm")
# The driver takes some memory of every card.
DRIVER_MIB, SLICE_DRIVER_MIB = 300, 13


def make_uuid(index: int, prefix: str = "GPU") -> str:
    return f"{prefix}-5e1f0000-0000-4000-8000-{index:012}"


def make_address(index: int) -> str:
    return f"0000:{index + 1:02x}:00.0"


@dataclass
class Simulation:
    root: Path
    machine: Machine = Machine()

    def __post_init__(self) -> None:
        self.libraries.mkdir(parents=True)
        compiler = [require("gcc"), "-shared", "-fPIC", Path(__file__).with_name("driver.c")]
        for name in LIBRARIES:
            subprocess.run([*compiler, f"-Wl,-soname,{name}", "-o", self.libraries / name], check=True)
        self.install(self.machine)

    @property
    def libraries(self) -> Path:
        return self.root / "usr/lib/wsl/lib"  # only WSL2 has a fixed place for them

    @property
    def environment(self) -> dict[str, str]:
        return {"DMS_GPU_ROOT": str(self.root), "LD_LIBRARY_PATH": str(self.libraries)}

    def use_in_this_process(self, monkeypatch: pytest.MonkeyPatch) -> None:
        for name, value in self.environment.items():
            monkeypatch.setenv(name, value)
        monkeypatch.setattr(pynvml, "nvmlLib", ctypes.CDLL(str(self.libraries / LIBRARIES[0])))
        monkeypatch.setattr(pynvml, "_nvmlGetFunctionPointer_cache", {})

    def write_library_cache(self) -> None:
        """List the libraries for a node that hands them to containers itself."""
        self._write("etc/ld.so.conf", self.libraries)
        program = shutil.which("ldconfig", path="/usr/sbin:/sbin:/usr/bin")
        files = ["-f", self.root / "etc/ld.so.conf", "-C", self.root / "etc/ld.so.cache"]
        subprocess.run([program, "-X", *files], check=True, capture_output=True)

    def install(self, machine: Machine) -> None:
        """Replace the whole machine."""
        self.machine = machine
        for folder in ("dev", "proc", "sys"):
            shutil.rmtree(self.root / folder, ignore_errors=True)
        for number, other in enumerate(machine.others):
            device = f"sys/bus/pci/devices/{other.address}"
            for name, value in other.files.items():
                self._write(f"{device}/{name}", value)
            self._link(f"sys/class/drm/card{number}/device", self.root / device)
        for name in ("dxg",) if machine.wsl else (*SHARED_DEVICES, "kfd"):
            self._link(f"dev/{name}", Path(os.devnull))
        for index in range(0 if machine.wsl else len(machine.cards)):
            self._write_card_files(index)
        self._write_state()

    def change_card(self, index: int, **changes: object) -> None:
        cards = list(self.machine.cards)
        cards[index] = replace(cards[index], **changes)
        self.machine = replace(self.machine, cards=tuple(cards))
        self._write_card_files(index)
        self._write_state()

    def set_cuda_error(self, code: int) -> None:
        """Let CUDA fail on all cards with this code while NVML works. 0 repairs it."""
        self._write("proc/cuda_error", code)

    def set_power_state(self, index: int, state: str) -> None:
        self._write(f"sys/bus/pci/devices/{make_address(index)}/power/runtime_status", state)

    def _write_card_files(self, index: int) -> None:
        information = f"GPU UUID: {make_uuid(index)}\nDevice Minor: {index}"
        self._write(f"proc/driver/nvidia/gpus/{make_address(index)}/information", information)
        self._link(f"dev/nvidia{index}", Path(os.devnull))

    def _write_state(self) -> None:
        machine = self.machine
        code = pynvml.NVML_ERROR_LIB_RM_VERSION_MISMATCH if machine.mismatched else 0
        devices = [(0, card) for card in machine.cards]
        devices += [(parent, part) for parent, card in enumerate(machine.cards, 1) for part in card.slices]
        lines = [f"driver {code} {machine.driver} {machine.cuda}"]
        for index, (parent, card) in enumerate(devices):
            lines.append(_format_device(index, parent, card))
            lines.append(f"reserved {SLICE_DRIVER_MIB if parent else DRIVER_MIB}")
            lines += (
                f"process {index + 1} {process.draws:d} {process.pid} {process.load} {process.used_mib}"
                for process in card.processes
                if process.is_listed
            )
        self._write("state", "\n".join(lines))

    def _write(self, name: str, content: object) -> None:
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        unfinished = self.root / "unfinished"
        unfinished.write_text(f"{content}\n")
        unfinished.replace(self.root / name)

    def _link(self, name: str, target: Path) -> None:
        if not (link := self.root / name).exists():
            link.parent.mkdir(parents=True, exist_ok=True)
            link.symlink_to(target)


def _format_device(index: int, parent: int, card: Card) -> str:
    load = sum(process.load for process in card.processes)
    used_mib = (SLICE_DRIVER_MIB if parent else DRIVER_MIB) + sum(
        process.used_mib for process in card.processes
    )
    uuid = make_uuid(index, "MIG" if parent else "GPU")
    return (
        f"device {parent} {card.lost:d} {bool(card.slices):d} {card.miscalculates:d} {load} {card.compute_capability} "
        f"{card.total_mib} {used_mib} {uuid} 0000{make_address(index)} {card.model}"
    )
