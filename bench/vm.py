"""A small virtual machine: from sending the POST to its shell, against QEMU started by hand; and QEMU's own memory.

QEMU itself takes 106 MiB.
"""

import json
import os
import shutil
import statistics
import subprocess
import tempfile
import time
from datetime import datetime
from pathlib import Path
from typing import Any

import docker

from bench.result import Result
from bench.site import BenchSite
from deployments.ensemble.workload.model import Workload
from tests.support import guest
from workers.executors.order import ExecutionRequest
from workers.executors.vm.guest import build_qemu_command
from workers.executors.vm.image import REFERENCE
from workers.probes.kvm import find_kvm_group

ROUNDS = 10
MEMORY_BAR_MIB = 160.0
MIB = 1 << 20
RAM_BYTES = 480 * MIB
GUEST_MIB = 320.0
UP = b"guest is up"
WAIT_S = 120.0
# Touches all memory that the guest has left, except what its programs need.
FILL = """left=$(sed -n 's/^MemAvailable: *\\([0-9]*\\).*/\\1/p' /proc/meminfo); mkdir -p /tmp/full
mount -t tmpfs -o size=100% none /tmp/full; dd if=/dev/zero of=/tmp/full/a bs=1M count=$((left / 1024 - 12))"""
ENSEMBLE = {
    "allocations": {
        "guest": {
            "type": "service",
            "executor": "vm",
            "resources": {"cpu": {"cores": 2}, "ram": {"size": "480MiB"}, "disk": {"size": "64MiB"}},
            "execution": {
                "type": "vm",
                "kernel_image": "${folder:vmlinuz}",
                "initrd": "${folder:initrd}",
                "expose": [80],
                "stop_grace_period": "0s",
            },
        }
    },
    "nodes": {"here": {"allocations": ["guest"]}},
}


class Guests:
    """Starts the same guest with the site and without it. `folder` has its kernel and initrd."""

    def __init__(self, site: BenchSite, folder: Path) -> None:
        self.site, self.folder = site, folder
        self.engine = docker.from_env()
        (folder / "vm.json").write_text(json.dumps(ENSEMBLE))

    def ours(self) -> float:
        """Return the seconds from the acceptance of a deployment to the guest's shell."""
        before = {container.id for container in self.engine.containers.list(all=True)}
        deployed = self.site.cli("deploy", "-f", str(self.folder / "vm.json"), "--name", "guest", "--json")
        shown = json.loads(self.site.cli("show", json.loads(deployed)["id"], "--json"))
        until = time.monotonic() + WAIT_S
        while time.monotonic() < until:
            for container in self.engine.containers.list(filters={"ancestor": REFERENCE}):
                for line in (
                    container.logs(timestamps=True).splitlines() if container.id not in before else ()
                ):
                    if UP in line:
                        self.container = container
                        return moment(line.split()[0].decode()) - moment(shown["created_at"])
            time.sleep(0.2)
        told = [self.site.cli(command, shown["id"]) for command in ("show", "logs")]
        raise TimeoutError("\n".join([f"the guest did not start in {WAIT_S:g} s", *told]))

    def memory_mib(self) -> float:
        """Return how much memory the running guest takes beyond its own, when it uses all of that."""
        self.site.cli("exec", "-T", "guest", "--", "sh", "-c", FILL)
        stats: Any = self.container.stats(stream=False)
        return float(stats["memory_stats"]["usage"] / MIB - GUEST_MIB)

    def end(self) -> None:
        """Cut the power."""
        self.site.cli("stop", "guest", "--wait")

    def bare(self) -> float:
        """Return the seconds from the start of QEMU to the guest's shell."""
        params = {"kernel_image": str(self.folder / "vmlinuz"), "initrd": str(self.folder / "initrd")}
        request = ExecutionRequest(
            execution_id="",
            allocation_id="",
            deployment_id="",
            attempt=1,
            node_did="",
            owner_did="",
            type="service",
            workload=Workload.from_params(params),
            cpu_centicores=200,
            ram_bytes=RAM_BYTES,
            disk_bytes=0,
            work_dir=self.folder,
        )
        for name in ("monitor.in", "monitor.out", "agent.in", "agent.out"):
            (self.folder / name).unlink(missing_ok=True)
            os.mkfifo(self.folder / name)
        kvm = find_kvm_group() is not None
        line = build_qemu_command(request, kvm=kvm, seeded=False, folder=str(self.folder))
        begun = time.perf_counter()
        with subprocess.Popen(line, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
            assert process.stdout is not None
            for text in process.stdout:
                if UP in text:
                    break
            took = time.perf_counter() - begun
            process.kill()
        return took


def moment(text: str) -> float:
    """Return the seconds of a time in ISO format; engines write nanoseconds."""
    whole, _, rest = text.partition(".")
    return datetime.fromisoformat(f"{whole}+00:00").timestamp() + float(f"0.{rest[:6].rstrip('Z+')}")


def run() -> list[Result]:
    """Measure both in turn and return medians in seconds."""
    home = Path(tempfile.mkdtemp(prefix="dms-bench-"))
    folder = Path(tempfile.mkdtemp(prefix="dms-guest-"))
    try:
        guest.write_guest_files(folder)
        with BenchSite(home) as site:
            site.cli("onboard", "--cpu", "2", "--ram", "4GiB", "--disk", "4GiB", "--no-gpu")
            guests = Guests(site, folder)
            guests.ours()  # builds the image
            memory_mib = guests.memory_mib()
            guests.end()
            pairs = []
            for _ in range(ROUNDS):
                ours = guests.ours()
                guests.end()
                pairs.append((ours, guests.bare()))
    finally:
        shutil.rmtree(home, ignore_errors=True)
        shutil.rmtree(folder, ignore_errors=True)
    ours = statistics.median(pair[0] for pair in pairs)
    floor = statistics.median(pair[1] for pair in pairs)
    return [
        Result("vm", ours, floor, "s"),
        Result(
            name="vm memory",
            ours=memory_mib,
            floor=0.0,
            unit="MiB",
            bar=MEMORY_BAR_MIB,
            passed=memory_mib <= MEMORY_BAR_MIB,
        ),
    ]
