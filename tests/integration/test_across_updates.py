"""Updates of what runs on other sites: only what has changed is touched. The engines are the judge."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.history import find_overlapping_runs, list_runs
from tests.support.multisite.deployments import deploy, get_status, write_ensemble
from tests.support.multisite.services import PATIENCE_S, REDEPLOY, SERVICE, list_containers
from tests.support.multisite.updates import (
    Tree,
    apply_ensemble,
    bed,
    list_ledger_lines,
    make_spread_ensemble,
    make_versioned_service,
    wait_until_settled,
)
from tests.support.rotation import rotate
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite
from workers.executors.base import LABEL

__all__ = ["bed"]

pytestmark = pytest.mark.timeout(600)


def test_update_adds_and_removes_allocations_without_touching_the_others(bed: Bed, tmp_path: Path) -> None:
    one, two, three = bed.sites
    key = deploy(one, write_ensemble(tmp_path, make_spread_ensemble(n=(two, "a"), m=(three, "b"))))["id"]
    steps = (
        make_spread_ensemble(n=(two, "a")),
        make_spread_ensemble(n=(two, "ad"), k=(three, "c")),
        make_spread_ensemble(n=(two, "d"), k=(three, "ce")),
    )
    for tree in steps:
        before = list_containers(bed, key)
        apply_ensemble(one, key, write_ensemble(tmp_path, tree), "--wait")
        homes = {"n": two, "k": three}
        wait_until_settled(
            bed,
            key,
            **{name: homes[node] for node, spec in tree["nodes"].items() for name in spec["allocations"]},
        )
        after = list_containers(bed, key)
        assert all(after[name] == before[name] for name in after.keys() & before.keys())
        manifest = one.ask("/dms/node/deployment/manifest", ID=key)["Manifest"]
        assert (manifest["nodes"].keys(), len(manifest["allocations"])) == (tree["nodes"].keys(), len(after))


def test_full_provider_accepts_an_update_and_rollback_on_the_same_port(bed: Bed, tmp_path: Path) -> None:
    one, two, _ = bed.sites
    node = two.read("/nodes/", ordering="created_at")["items"][0]
    cores = two.read(f"/nodes/{node['id']}/ledger/")["free"]["cpu_cores"]
    tree = make_spread_ensemble(n=(two, "ab"))
    tree["nodes"]["n"]["ports"] = [{"public": 0, "private": 80, "allocation": "b"}]
    large = SERVICE["resources"] | {"cpu": {"cores": round(cores - 0.1, 2)}}

    def file(number: int, *, works: bool = True) -> str:
        both = {
            "a": make_versioned_service(number, works=works, resources=large),
            "b": make_versioned_service(number),
        }
        return write_ensemble(tmp_path, tree | {"allocations": both})

    began, key = time.time(), deploy(one, file(1))["id"]
    [port] = [row["port"] for row in two.read("/ports/")["items"]]
    plan = apply_ensemble(one, key, file(2), "--dry-run")
    assert "no capacity for both" in plan["Difference"]["allocations"][0]["gap"]
    apply_ensemble(one, key, file(2), "--wait")
    apply_ensemble(one, key, file(3, works=False), "--wait", code=1)
    wait_until_settled(bed, key, a=two, b=two)
    assert [one.cli("exec", key, name, "--", "sh", "-c", "echo $V").stdout for name in "ab"] == ["2\n", "2\n"]
    assert [row["port"] for row in two.read("/ports/")["items"]] == [port]
    assert find_overlapping_runs(list_runs(two.docker, began, time.time(), f"{LABEL}.allocation")) == []


@pytest.mark.ci
def test_a_version_that_crashes_at_a_provider_shows_its_last_lines(bed: Bed, tmp_path: Path) -> None:
    one, two, _ = bed.sites
    tree = make_spread_ensemble(n=(two, "a"))
    key = deploy(one, write_ensemble(tmp_path, tree | {"allocations": {"a": make_versioned_service(1)}}))[
        "id"
    ]
    bad = write_ensemble(
        tmp_path,
        tree | {"allocations": {"a": make_versioned_service(2, works=False, failure_recovery="one_for_one")}},
    )
    told = one.cli("apply", "-f", bad, "--name", key, "--wait", check=False, timeout_s=2 * PATIENCE_S).stderr
    assert told.endswith("== last lines of a~2\nversion 2\n")
    wait_for(
        lambda: len(list(one.home.glob(f"work/deployments/{key}/n.a/*/.whole"))) > 1, what="its stored log"
    )
    assert one.cli("logs", key, "a~2").stdout == "version 2\n"


@pytest.mark.parametrize(
    "more", rotate([{}, REDEPLOY], 1, others=pytest.mark.soak), ids=["stays", "redeploys"]
)
def test_partition_during_an_update_runs_nothing_twice(bed: Bed, tmp_path: Path, more: Tree) -> None:
    one, two, _ = bed.sites
    slow = {"update": {"order": "stop-first"}}

    def file(number: int) -> str:
        service = make_versioned_service(number, **slow)
        service["execution"] |= {
            "cmd": ["sh", "-c", "trap 'echo ending; sleep 5; exit' TERM; sleep 900 & wait"]
        }
        tree = {"version": "V1", "allocations": {"a": service}}
        return write_ensemble(tmp_path, tree | {"nodes": {"n": {"allocations": ["a"], **more}}})

    with drained(one, bed.sites[2]):
        began, key = time.time(), deploy(one, file(1))["id"]
    [(_, old, _)] = list_containers(bed, key)["a"]
    apply_ensemble(one, key, file(2))
    wait_for(
        lambda: "ending" in two.within("docker", "-H", two.docker, "logs", old), what="the stop", every_s=0.2
    )
    bed.cli("partition", "site2|site1,site3")
    wait_for(
        lambda: "silent for" in timeline(one, key),
        what="the loss of the site",
        timeout_s=2 * PATIENCE_S,
        every_s=2,
    )
    bed.cli("heal")
    wait_for(
        lambda: (
            get_status(one, key) == "Running" and sum(len(list_ledger_lines(site)) for site in bed.sites) == 1
        ),
        what="one instance",
        timeout_s=2 * PATIENCE_S,
        every_s=2,
    )
    assert len(list_containers(bed, key)["a"]) == 1
    runs = [
        run for site in bed.sites for run in list_runs(site.docker, began, time.time(), f"{LABEL}.allocation")
    ]
    assert find_overlapping_runs(runs) == []


def timeline(site: BedSite, key: str) -> str:
    return "\n".join(row["text"] for row in site.read(f"/deployments/{key}/events/", limit=200)["items"])


@contextmanager
def drained(*sites: BedSite) -> Iterator[None]:
    for site in sites:
        site.cli("drain")
    try:
        yield
    finally:
        for site in sites:
            site.cli("drain", "--off")
