"""A site that is cut off for longer than its lease: what it had runs elsewhere, and never in both places."""

from __future__ import annotations

import time
from pathlib import Path

from tests.integration.test_across import WEB, deploy, held, peer_of, shut, status, where, written
from tests.support.history import runs_on, twice
from tests.support.services import wait_for
from tests.support.testbed import Bed
from workers.executors.base import LABEL


def test_allocations_of_a_lost_site_are_placed_again_and_never_run_twice(idle: Bed, tmp_path: Path) -> None:
    one = idle.sites[0]
    before, began = [held(site) for site in idle.sites], time.time()
    tree = {
        "version": "V1",
        "exclude_peers": [peer_of(one)],
        "allocations": {"web": WEB},
        "nodes": {"n": {"allocations": ["web"], "failure_recovery": "redeploy"}},
    }
    key = deploy(one, written(tmp_path, tree))["id"]
    first = where(one, key)["n"]
    lost, other = sorted(idle.sites[1:], key=lambda site: peer_of(site) != first)
    idle.cli("partition", f"{one.name},{other.name}|{lost.name}")
    wait_for(
        lambda: len(held(other)[1]) == 1, what="its container on the other site", timeout_s=120, every_s=1
    )
    assert held(lost)[1] == [], "its lease was over before it was placed anew"
    idle.mend()
    wait_for(lambda: status(one, key) == "Running", what="Running", timeout_s=60)
    assert where(one, key)["n"] == peer_of(other)
    shut(one, key)
    wait_for(lambda: [held(site) for site in idle.sites] == before, what="what was before", timeout_s=90)
    until = time.time()
    found = [run for site in idle.sites for run in runs_on(site.docker, began, until, f"{LABEL}.allocation")]
    runs = [run for run in found if run.allocation.startswith(key)]
    assert len(runs) == 2
    assert twice(runs) == []
