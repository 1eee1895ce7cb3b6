"""The record of a test-bed on disk, and the lock that lets only one command change it at a time.

The file is written before anything else is created, so that `down` always knows what to remove.
"""

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

from capabilities.config.numbers import NUMBERS
from capabilities.rules.file_locks import acquire_lock
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.home import Home
from dmsweb.launch.processes.table import read_json, write_json
from dmsweb.testbed.rules import BedLayout, HomeKind, LinkConditions, MachineLayout

FILE = "testbed.json"
POLL_S = 0.1


@dataclass(frozen=True, slots=True)
class BedState:
    """A test-bed. `ready` is True once its start has succeeded."""

    plan: BedLayout
    engines: bool
    links: LinkConditions = field(default_factory=LinkConditions)
    ready: bool = False
    # The transport between the sites. With libp2p, the others only get the address of the first one (`bootstrap`).
    transport: str = "https"
    bootstrap: str = ""
    # So many of the last sites run an earlier release, whose files are in `release`.
    older: int = 0

    @property
    def release(self) -> Path:
        """The folder with the files of the earlier release."""
        return self.plan.folder / f"{self.plan.prefix}release"

    def is_older(self, machine: MachineLayout) -> bool:
        """Say whether a machine runs the earlier release."""
        return machine in self.plan.sites[self.plan.count - self.older :]

    def find_release(self, machine: MachineLayout) -> Path | None:
        """Return the folder of the earlier release if the machine runs it."""
        return self.release if self.is_older(machine) else None

    def save(self) -> None:
        """Write the record."""
        document = {
            "count": self.plan.count,
            "workers": self.plan.worker_count,
            "hosts": self.plan.host_count,
            "network": self.plan.network,
            "nats": dict(self.plan.nats),
            "homes": list(self.plan.homes),
            "bare": self.plan.bare,
            "lans": self.plan.lans,
            "moved": sorted(self.plan.moved),
            "engines": self.engines,
            "ready": self.ready,
            "transport": self.transport,
            "bootstrap": self.bootstrap,
            "older": self.older,
            **self.links.document(),
        }
        write_json(self.plan.folder / FILE, document)

    def save_with_links(self, links: LinkConditions) -> BedState:
        """Save the state with other links, and return it."""
        state = replace(self, links=links)
        state.save()
        return state


def get_testbed_folder(home: Home) -> Path:
    """Return the folder of the test-bed: DMS_TESTBED, or a folder in the home."""
    configured = os.environ.get("DMS_TESTBED")
    return Path(configured).expanduser().absolute() if configured else home.path("testbed")


def load(folder: Path) -> BedState | None:
    """Return the test-bed in `folder`, or None."""
    document = read_json(folder / FILE)
    if not document:
        return None
    plan = BedLayout(
        folder,
        int(document["count"]),
        str(document["network"]),
        int(document.get("workers", 0)),
        dict(document.get("nats", {})),
        bool(document.get("lans")),
        frozenset(document.get("moved", ())),
        int(document.get("hosts", 1)),
        tuple(map(HomeKind, document.get("homes", ()))),
        bare=bool(document.get("bare")),
    )
    return BedState(
        plan,
        bool(document["engines"]),
        LinkConditions.from_document(document),
        bool(document["ready"]),
        str(document.get("transport", "https")),
        str(document.get("bootstrap", "")),
        int(document.get("older", 0)),
    )


def require_running_testbed(folder: Path) -> BedState:
    """Return the running test-bed in `folder`; raise Refusal if there is none."""
    state = load(folder)
    if state is None:
        raise Refusal(
            "no_testbed", f"no test-bed is up in {folder}", hint=f"{DMS} testbed up --nodes 3", status=409
        )
    if not state.ready:
        raise Refusal(
            "no_testbed",
            f"the start of the test-bed in {folder} did not finish",
            hint=f"{DMS} testbed down removes it",
            status=409,
        )
    return state


def require_running_homes(folder: Path) -> BedState:
    """Return the running test-bed in `folder`; raise Refusal unless it is one of homes."""
    state = require_running_testbed(folder)
    if not state.plan.homes:
        raise Refusal(
            "no_testbed",
            f"the test-bed in {folder} has no homes",
            hint=f"{DMS} testbed down, then {DMS} testbed up --homes nat,symmetric",
            status=409,
        )
    return state


@contextmanager
def lock_testbed(folder: Path) -> Iterator[None]:
    """Lock the test-bed for the block, and create its folder if needed. Raises Refusal if others hold the lock."""
    until = time.monotonic() + NUMBERS.testbed_lock_timeout_s
    while True:
        folder.mkdir(parents=True, exist_ok=True)
        descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            if acquire_lock(descriptor, wait=False):
                # Another command may have removed and created the folder since it was opened.
                if folder.exists() and folder.stat().st_ino == os.fstat(descriptor).st_ino:
                    yield
                    return
            elif time.monotonic() > until:
                raise Refusal(
                    "testbed_busy", f"another command is changing the test-bed in {folder}", status=409
                )
        finally:
            os.close(descriptor)
        time.sleep(POLL_S)
