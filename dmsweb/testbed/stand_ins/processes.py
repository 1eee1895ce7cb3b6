"""Start and stop the stand-ins in the namespaces of a test-bed."""

import re
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import psutil

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from dmsweb.testbed.rules import (
    INTERNET,
    IROH_RELAY_PORT,
    LAN_ROUTER,
    BedLayout,
    HomeKind,
    MachineLayout,
)
from dmsweb.testbed.shell import build_netns_prefix, run_program

POLL_S = 0.05
UPNP_PORT = 5000


@dataclass(frozen=True, slots=True)
class StandIn:
    """A module of this package that listens on a TCP port in a namespace. The port also identifies its process."""

    module: str
    netns: str
    address: str
    port: int
    folder: Path

    def start(self) -> None:
        """Start the program unless it runs, and wait until it listens. Raises Refusal."""
        if self._find_pid() is not None:
            return
        command = [sys.executable, "-P", "-m", f"{__package__}.{self.module}", self.address, str(self.port)]
        log = self.folder / f"{self.netns}-{self.module}.log"
        with log.open("ab") as output:
            process = subprocess.Popen(
                [*build_netns_prefix(self.netns), *command],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        deadline = time.monotonic() + NUMBERS.testbed_end_timeout_s
        while self._find_pid() is None:
            if process.poll() is not None or time.monotonic() > deadline:
                raise Refusal("testbed_failed", f"{self.module} does not start: see {log}", status=500)
            time.sleep(POLL_S)

    def stop(self) -> None:
        """Kill the program if it runs, and wait until its port is closed."""
        while (pid := self._find_pid()) is not None:
            with suppress(psutil.NoSuchProcess):
                psutil.Process(pid).kill()
            time.sleep(POLL_S)

    def _find_pid(self) -> int | None:
        listener = run_program(*build_netns_prefix(self.netns), "ss", "-Hltnp", f"sport = :{self.port}")
        match = re.search(r"\bpid=(\d+)", listener)
        return int(match[1]) if match else None


def build_iroh_relay(plan: BedLayout) -> StandIn:
    """Return the relay, which runs in the hub."""
    return StandIn("iroh_relay", plan.hub, INTERNET, IROH_RELAY_PORT, plan.folder)


def build_upnp_service(plan: BedLayout, site: MachineLayout) -> StandIn:
    """Return the UPnP service of a machine's router."""
    return StandIn("upnp", site.lan_netns, site.lan(LAN_ROUTER), UPNP_PORT, plan.folder)


def start_stand_ins(plan: BedLayout) -> None:
    """Start the relay, and the UPnP service of each router that has one."""
    build_iroh_relay(plan).start()
    for site in plan.cabled_machines:
        if site.home_kind == HomeKind.UPNP:
            build_upnp_service(plan, site).start()
