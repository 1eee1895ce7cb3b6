"""A site that is cut off for longer than its lease: what it had runs elsewhere, and never in both places."""

import time
from pathlib import Path

from tests.support.history import find_overlapping_runs, list_runs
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
from tests.support.testbed import Bed
from workers.executors.base import LABEL


def test_allocations_of_a_lost_site_are_placed_again_and_never_run_twice(idle: Bed, tmp_path: Path) -> None:
    one = idle.sites[0]
    before, began = [get_held_resources(site) for site in idle.sites], time.time()
    tree = {
        "version": "V1",
        "exclude_peers": [get_peer_id(one)],
        "allocations": {"web": WEB},
        "nodes": {"n": {"allocations": ["web"], "failure_recovery": "redeploy"}},
    }
    key = deploy(one, write_ensemble(tmp_path, tree))["id"]
    first = get_placement(one, key)["n"]
    lost, other = sorted(idle.sites[1:], key=lambda site: get_peer_id(site) != first)
    idle.cli("partition", f"{one.name},{other.name}|{lost.name}")
    wait_for(
        lambda: len(get_held_resources(other)[1]) == 1,
        what="its container on the other site",
        timeout_s=120,
        every_s=1,
    )
    assert get_held_resources(lost)[1] == [], "its lease was over before it was placed anew"
    idle.mend()
    wait_for(lambda: get_status(one, key) == "Running", what="Running", timeout_s=60)
    assert get_placement(one, key)["n"] == get_peer_id(other)
    shut_down(one, key)
    wait_for(
        lambda: [get_held_resources(site) for site in idle.sites] == before,
        what="what was before",
        timeout_s=90,
    )
    until = time.time()
    found = [
        run for site in idle.sites for run in list_runs(site.docker, began, until, f"{LABEL}.allocation")
    ]
    runs = [run for run in found if run.allocation.startswith(key)]
    assert len(runs) == 2
    assert find_overlapping_runs(runs) == []
