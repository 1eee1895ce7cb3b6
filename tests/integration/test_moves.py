"""A service that writes all the time moves between two providers, and whoever dies meanwhile, no row is lost."""

import json
import random
import sqlite3
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any

import pytest

from dmsweb.home import Home
from dmsweb.testbed import site as machines
from dmsweb.testbed.state import require_running_testbed
from tests.support.history import find_overlapping_runs, list_runs
from tests.support.multisite.deployments import get_held_resources, get_status
from tests.support.multisite.volumes import list_volume_folders
from tests.support.rotation import rotate
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite
from tests.support.trees import MIB
from workers.executors.base import LABEL

pytestmark = pytest.mark.timeout(900)
WRITES = (
    "trap 'echo bye >>/data/rows; exit' TERM; echo started >>/own/starts; "
    "while :; do cat /proc/sys/kernel/random/uuid >>/data/rows; sleep 0.3; done"
)
# The condition on the newest transfer, from which on each phase lasts.
PHASES = {
    "copying": "sent_bytes > 0",
    "pause": "state IN ('finishing', 'done')",
    "start": "state = 'done'",
}
# The cases that differ most from each other.
KILLS = [
    ("orchestrator", "pause"),
    ("source's engine", "copying"),
    ("link", "copying"),
    ("source", "pause"),
    ("target", "start"),
    ("target's engine", "start"),
]


@dataclass
class Journal:
    """The deployment, with a named volume of rows and an unnamed one. It begins on the second site."""

    bed: Bed
    name: str
    stack: ExitStack
    key: str = ""
    began: float = field(default_factory=time.time)
    # Each file of rows that there ever was. An open one stays readable when its volume is deleted.
    seen: list[IO[bytes]] = field(default_factory=list)

    def deploy(self, folder: Path) -> None:
        home, first, _ = self.bed.sites
        service = {
            "type": "service",
            "executor": "docker",
            "resources": {"cpu": {"cores": 0.2}, "ram": {"size": "64MiB"}, "disk": {"size": "200MiB"}},
            "execution": {
                "type": "docker",
                "image": "dms.local/base:1",
                "cmd": ["sh", "-c", WRITES],
                "unnamed_volumes": ["/own"],
            },
            "volume": [{"type": "local", "src": self.name, "mount_destination": "/data"}],
        }
        node = {"allocations": ["db"], "peer": first.document["peer_id"], "failure_recovery": "restart"}
        file = folder / "journal.yaml"
        file.write_text(json.dumps({"version": "V1", "allocations": {"db": service}, "nodes": {"n": node}}))
        self.key = home.json("deploy", "-f", str(file), "--name", self.name, "--wait")["id"]
        self.large = random.Random(self.name).randbytes(18 * MIB)
        (list_volume_folders(first, self.name)[0] / "large").write_bytes(self.large)
        self.watch(first)

    def watch(self, site: BedSite) -> None:
        self.seen.append(
            self.stack.enter_context((list_volume_folders(site, self.name)[0] / "rows").open("rb"))
        )

    def reached(self, phase: str) -> None:
        """Return as soon as the move is in a phase; straight from the database, without a word to the site."""
        path = Home(self.bed.sites[0].home).path("db", "dms.sqlite3")

        def there() -> object:
            with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True, timeout=5)) as link:
                query = f"SELECT 1 FROM deployments_transfer WHERE name = ? AND {PHASES[phase]}"
                return link.execute(query, [self.name]).fetchone()

        wait_for(there, what=phase, timeout_s=240, every_s=0.02)

    def ended(self) -> dict[str, Any]:
        def over() -> dict[str, Any] | None:
            move: dict[str, Any] = self.bed.sites[0].ask("/dms/node/deployment/info/move", ID=self.key)
            return move if move["State"] in {"done", "undone", "cancelled"} else None

        return wait_for(over, what="the end of the move", timeout_s=300, every_s=0.3)  # type: ignore[return-value]

    def whole_on(self, site: BedSite) -> None:
        """Check that it runs there alone, with every row that was ever written, and that it never ran twice."""
        home = self.bed.sites[0]
        wait_for(lambda: get_status(home, self.key) == "Running", what="Running", timeout_s=120)
        wanted = [int(one is site) for one in self.bed.sites]
        wait_for(
            lambda: [len(get_held_resources(one)[1]) for one in self.bed.sites] == wanted,
            what="one container",
        )
        (volume,) = list_volume_folders(site, self.name)
        for file in self.seen:
            file.seek(0)
            rows = file.read()
            assert rows and (volume / "rows").read_bytes().startswith(rows)
        assert (volume / "large").read_bytes() == self.large
        (own,) = site.home.glob(f"work/volumes/*/{self.name}_db_own_*")
        assert len((own / "starts").read_text().split()) >= 2
        label = f"{LABEL}.allocation"
        runs = [
            run for one in self.bed.sites for run in list_runs(one.docker, self.began, time.time(), label)
        ]
        assert find_overlapping_runs(run for run in runs if run.allocation.startswith(self.key)) == []

    def gone_from(self, site: BedSite) -> None:
        pattern = f"work/volumes/*/{self.name}[._]*"
        wait_for(lambda: not list(site.home.glob(pattern)), what="the deletion of the source", timeout_s=120)


@pytest.fixture
def journal(idle: Bed, tmp_path: Path) -> Iterator[Journal]:
    before = [get_held_resources(site) for site in idle.sites]
    with ExitStack() as stack:
        journal = Journal(idle, f"journal{random.randrange(10**6)}", stack)
        journal.deploy(tmp_path)
        yield journal
    idle.mend()
    idle.sites[0].cli("stop", journal.key, "--wait")
    wait_for(
        lambda: [get_held_resources(site) for site in idle.sites] == before,
        what="empty ledgers",
        timeout_s=90,
    )


def harm_to(bed: Bed, who: str) -> Callable[[], object]:
    """Return what does the harm, prepared so far that it takes no time."""
    home, source, target = require_running_testbed(bed.folder).plan.sites
    if who == "link":
        return lambda: bed.cli("partition", "site1|site2,site3")
    plan = {"orchestrator": home, "source": source, "target": target}[who.partition("'")[0]]
    return lambda: (machines.kill_machine if who.endswith("engine") else machines.kill)(plan)


@pytest.mark.parametrize(("who", "phase"), rotate(KILLS, 1, others=pytest.mark.soak))
def test_move_loses_no_data_whichever_party_is_killed_in_any_phase(
    journal: Journal, who: str, phase: str
) -> None:
    home, first, second = journal.bed.sites
    harm = harm_to(journal.bed, who)
    if phase == "copying":
        journal.bed.cli("slow", "site1-site3", "100")
    home.cli("move", "--yes", journal.key, "--to", second.did)
    journal.reached(phase)
    harm()
    if phase == "start":
        journal.watch(second)
    journal.bed.mend()
    move = journal.ended()
    # Only a target that dies under its new instance may make the move go back.
    assert move["State"] == "done" or (who, phase) == ("target's engine", "start"), move
    stays, leaves = (second, first) if move["State"] == "done" else (first, second)
    journal.whole_on(stays)
    journal.gone_from(leaves)
    assert move["SentBytes"] < len(journal.large) + MIB
    assert move["FinalBytes"] < move["TotalBytes"] / 100
