"""A standby takes over from a real site that is cut off.

`db` writes the time into its volume, ten times a second. So the volumes tell whether it ever ran twice.
"""

import sqlite3
import uuid
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import docker
import pytest

from dmsweb.home import Home
from tests.support.multisite.deployments import (
    WEB,
    deploy,
    get_held_resources,
    get_peer_id,
    get_placement,
    get_status,
    shut_down,
    write_ensemble,
)
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite
from workers.executors.base import LABEL

pytestmark = pytest.mark.timeout(900)
TICKS = """trap exit TERM; read run _ </proc/uptime
while :; do read at _ </proc/uptime; echo $run $at >>/data/$FILE; sleep 0.1; done"""
INSTANCE = "SELECT 1 FROM deployments_allocation WHERE deployment_id = :key AND "
PATIENCE_S = 240


class Shop:
    """A deployment of the first site, with a `db` and a `web` that depends on it."""

    def __init__(self, bed: Bed, folder: Path) -> None:
        self.bed, self.home, self._folder = bed, bed.sites[0], folder
        self.name, self.key = f"shop-{uuid.uuid4().hex[:8]}", ""

    def file(self, **node: Any) -> str:
        def service(script: str, **more: Any) -> dict[str, Any]:
            environment = [f"FILE={self.name}.ticks"]
            return (
                WEB
                | {"execution": WEB["execution"] | {"cmd": ["sh", "-c", script], "environment": environment}}
                | more
            )

        waits = "trap exit TERM; sleep 900 & wait"
        data = [{"type": "local", "src": self.name, "mount_destination": "/data"}]
        allocations = {
            "db": service(TICKS, volume=data),
            "web": service(waits, depends_on=["db"]),
        }
        tree = {
            "version": "V1",
            "metadata": {"name": self.name},
            "exclude_peers": [get_peer_id(self.home)],
            "allocations": allocations,
            "nodes": {
                "n": {"allocations": list(allocations), "peer": get_peer_id(self.bed.sites[1]), **node}
            },
        }
        return write_ensemble(self._folder, tree)

    def deploy(self, **node: Any) -> None:
        self.key = deploy(self.home, self.file(**node))["id"]
        wait_for(self.runs, what="the first tick", timeout_s=60)

    def finds(self, query: str) -> bool:
        """Ask the orchestrator's database, without a word to the site."""
        path = Home(self.home.home).path("db", "dms.sqlite3")
        with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True, timeout=5)) as link:
            return link.execute(query, {"key": self.key}).fetchone() is not None

    def reach(self, query: str) -> None:
        wait_for(partial(self.finds, query), what=query, timeout_s=PATIENCE_S, every_s=0.02)

    def runs(self, *sites: BedSite) -> list[tuple[float, float]]:
        """Return from when to when each start of `db` has written to the volumes of these sites, or of all."""
        last: dict[float, float] = {}
        for site in sites or self.bed.sites:
            for file in site.home.rglob(f"{self.name}.ticks"):
                ticks = (line.split() for line in file.read_text().split("\n")[:-1])
                last |= {float(run): float(at) for run, at in ticks}
        return sorted(last.items())

    def count_containers(self, site: BedSite) -> int:
        with closing(docker.APIClient(site.docker)) as engine:
            return len(
                engine.containers(
                    filters={"label": [f"{LABEL}.deployment={self.key}", f"{LABEL}.allocation"]}
                )
            )

    def wait_until_only_on(self, machine: BedSite) -> None:
        expected = [2 if site is machine else 0 for site in self.bed.sites]
        wait_for(
            lambda: (
                get_status(self.home, self.key) == "Running"
                and list(map(self.count_containers, self.bed.sites)) == expected
            ),
            what=f"both containers on {machine.name}",
            timeout_s=PATIENCE_S,
            every_s=1,
        )

    def has_standby(self) -> None:
        self.reach(
            INSTANCE
            + "spare AND desired = 'standby' AND status = 'pending' GROUP BY round HAVING count(prepared_at) = 2"
        )


@pytest.fixture
def shop(idle: Bed, tmp_path: Path) -> Iterator[Shop]:
    """Afterwards `db` must not have run twice, and nothing may be left."""
    before, made = [get_held_resources(site) for site in idle.sites], Shop(idle, tmp_path)
    yield made
    idle.mend()
    shut_down(made.home, made.key)
    wait_for(
        lambda: [get_held_resources(site) for site in idle.sites] == before,
        what="what was before",
        timeout_s=120,
    )
    assert all(one[1] < other[0] for one, other in pairwise(made.runs())), made.runs()


def test_standby_replaces_a_cut_off_primary_and_never_runs_beside_it(shop: Shop) -> None:
    one, two, three = shop.bed.sites
    shop.deploy(redundancy=1)
    shop.has_standby()
    assert get_placement(one, shop.key) == {"n": get_peer_id(two), "n-standby-1": get_peer_id(three)}
    shop.wait_until_only_on(two)
    shown = one.cli("show", shop.key).stdout
    assert "\ndb~2: prepared to take over" in shown
    assert "warning: a standby of n will not have what was written to /data of db" in shown
    shop.bed.cli("partition", f"{one.name},{three.name}|{two.name}")
    shop.wait_until_only_on(three)
    assert shop.finds(INSTANCE + "round = 2 AND current")
    shown = one.cli("show", shop.key).stdout
    assert "n has 0 of 1 standby" in shown
    assert "takes over n" in shown
    wait_for(lambda: shop.runs(three), what="the first tick of the standby")
    assert len(shop.runs()) == 2
