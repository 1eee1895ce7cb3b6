"""A move to a busy site, and a replacement on a full one. The engines are the judge."""

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from capabilities.config.numbers import NUMBERS
from tests.support.history import find_overlapping_runs, list_runs
from tests.support.multisite.deployments import (
    WEB,
    deploy,
    get_held_resources,
    get_peer_id,
    get_status,
    shut_down,
    write_ensemble,
)
from tests.support.multisite.services import (
    PATIENCE_S,
    REDEPLOY,
    SERVICE,
    TALKS,
    get_allocation_statuses,
    get_container_sites,
    list_containers,
    make_services,
    pin_to,
    wait_for_statuses,
)
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite
from workers.executors.base import LABEL

pytestmark = pytest.mark.timeout(600)


def stays(bed: Bed, *keys: str) -> None:
    """Watch deployments of the first site for longer than a part takes to count as lost: nothing may change."""
    before = {key: list_containers(bed, key) for key in keys}
    until = time.monotonic() + NUMBERS.part_lost_s + 3 * NUMBERS.sites_sweep_s

    def watched() -> bool:
        for key in keys:
            assert list_containers(bed, key) == before[key]
            assert get_allocation_statuses(bed.sites[0], key) == dict.fromkeys(before[key], "running")
            assert get_status(bed.sites[0], key) == "Running"
        return time.monotonic() > until

    wait_for(watched, what="the end of the watch", timeout_s=PATIENCE_S, every_s=2)


@pytest.fixture
def bed(idle: Bed) -> Iterator[Bed]:
    """Three idle sites. Afterwards nothing may be left on them, and nothing may have run twice."""
    before, began = [get_held_resources(site) for site in idle.sites], time.time()
    yield idle
    idle.mend()
    for row in idle.sites[0].read("/deployments/")["items"]:
        if row["status"] not in {"Completed", "Failed"}:
            shut_down(idle.sites[0], row["id"])
    wait_for(
        lambda: [get_held_resources(site) for site in idle.sites] == before,
        what="what was before",
        timeout_s=90,
    )
    until = time.time()
    runs = [run for site in idle.sites for run in list_runs(site.docker, began, until, f"{LABEL}.allocation")]
    assert runs and find_overlapping_runs(runs) == []


def test_allocation_of_a_lost_site_moves_to_a_site_that_runs_another_part(bed: Bed, tmp_path: Path) -> None:
    one, two, three = bed.sites
    tree = make_services(mover=REDEPLOY, keeper=pin_to(two))
    two.cli("capability", "--price", "1 EUR")
    try:
        more = {"exclude_peers": [get_peer_id(one)], "weights": {"price": 100}}
        key = deploy(one, write_ensemble(tmp_path, tree | more))["id"]
    finally:
        two.cli("capability", "--price", "")
    assert get_container_sites(bed, key) == {"mover": [three.name], "keeper": [two.name]}
    keeper = list_containers(bed, key)["keeper"]
    bed.cli("partition", "site1,site2|site3")
    moves_beside(bed, key, two, keeper)
    bed.mend()
    stays(bed, key)


def moves_beside(bed: Bed, key: str, site: BedSite, keeper: object) -> None:
    """Wait until `mover` runs on the site of `keeper`, which must not notice."""
    one = bed.sites[0]

    def arrived() -> bool:
        assert (list_containers(bed, key)["keeper"], get_allocation_statuses(one, key)["keeper"]) == (
            keeper,
            "running",
        )
        return get_container_sites(bed, key).get("mover") == [site.name]

    wait_for(arrived, what="the move", timeout_s=PATIENCE_S, every_s=1)
    wait_for_statuses(one, key, mover="running", keeper="running")
    for name in ("mover", "keeper"):
        assert one.cli("logs", key, name).stdout.endswith("it runs\n")


def test_a_part_on_a_full_site_is_replaced_only_by_one_that_can_run(bed: Bed, tmp_path: Path) -> None:
    one, two, _ = bed.sites
    cores = two.json("resources")["onboarded"]["cpu_cores"]
    port = {"ports": [{"public": 20083, "private": 80, "allocation": "web"}]}

    def version(**execution: Any) -> str:
        web = SERVICE | {"resources": WEB["resources"] | {"cpu": {"cores": cores}}}
        allocations = {"web": web | {"execution": TALKS | execution}}
        tree = make_services(web=pin_to(two) | port) | {
            "allocations": allocations,
            "metadata": {"name": "replaced"},
        }
        return write_ensemble(tmp_path, tree)

    old = deploy(one, version())["id"]
    before = list_containers(bed, old)

    failed = deploy(one, version(image="dms.local/missing:1", pull_policy="never"), "--replace", ok=False)
    assert failed["status"] == "Failed"
    assert "dms.local/missing:1" in failed["reason"] and f"({old[:8]}) keeps running" in failed["reason"]
    assert (list_containers(bed, old), get_status(one, old)) == (before, "Running")

    new = deploy(one, version(cmd=[*TALKS["cmd"], "second"]), "--replace")["id"]
    assert (get_container_sites(bed, old), get_status(one, old)) == ({}, "Completed")
    assert get_container_sites(bed, new) == {"web": [two.name]}
    assert get_held_resources(two)[0][1]["cpu_cores"] == cores
