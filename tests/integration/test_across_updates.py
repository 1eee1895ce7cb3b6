"""Updates of what runs on other sites: only what has changed is touched. The engines are the judge."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.integration.test_across import deploy, held, shut, status, written
from tests.integration.test_across_changes import PATIENCE_S, REDEPLOY, SERVICE, TALKS, containers, on, places
from tests.support.history import runs_on, twice
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite
from workers.executors.base import LABEL

pytestmark = pytest.mark.timeout(600)
Tree = dict[str, Any]


def version(number: int, *, works: bool = True, **more: Any) -> Tree:
    """Return a service that says its version, and has that in its environment."""
    script = f"trap exit TERM; echo version $V; {'sleep 900 & wait' if works else 'exit 7'}"
    return (
        SERVICE | {"execution": TALKS | {"cmd": ["sh", "-c", script], "environment": [f"V={number}"]}} | more
    )


def spread(**nodes: tuple[BedSite, str]) -> Tree:
    """Return an ensemble whose nodes are pinned to sites, each with the services that its letters name."""
    return {
        "version": "V1",
        "allocations": {name: SERVICE for _, names in nodes.values() for name in names},
        "nodes": {node: {"allocations": list(names), **on(site)} for node, (site, names) in nodes.items()},
    }


def applied(site: BedSite, key: str, file: str, *more: str, code: int = 0) -> Tree:
    done = site.cli(
        "apply", "-f", file, "--name", key, "--json", *more, check=False, timeout_s=2 * PATIENCE_S
    )
    assert done.returncode == code, done.stdout + done.stderr
    document: Tree = json.loads(done.stdout)
    return document


def lines(site: BedSite) -> list[tuple[str, str]]:
    """Return the name of the allocation and the state of each line in a site's ledger."""
    rows = site.read("/reservations/")["items"]
    return sorted((row["allocation_id"].rpartition(".")[2], row["state"]) for row in rows)


def settles(bed: Bed, key: str, **wanted: BedSite) -> None:
    """Wait until just these allocations run, each once on its site, and the ledgers have just them."""
    ledgers = [sorted((name, "allocated") for name in wanted if wanted[name] is site) for site in bed.sites]
    wait_for(
        lambda: (
            places(bed, key) == {name: [site.name] for name, site in wanted.items()}
            and [lines(site) for site in bed.sites] == ledgers
            and status(bed.sites[0], key) == "Running"
        ),
        what=f"{', '.join(wanted)} to run alone",
        timeout_s=PATIENCE_S,
    )


@pytest.fixture
def bed(idle: Bed) -> Iterator[Bed]:
    """Three idle sites. Afterwards nothing may be left on them."""
    before = [held(site) for site in idle.sites]
    yield idle
    idle.mend()
    for row in idle.sites[0].read("/deployments/")["items"]:
        if row["status"] not in {"Completed", "Failed"}:
            shut(idle.sites[0], row["id"])
    wait_for(lambda: [held(site) for site in idle.sites] == before, what="what was before", timeout_s=90)
    assert not any(lines(site) or site.read("/ports/")["items"] for site in idle.sites)


def test_update_adds_and_removes_allocations_without_touching_the_others(bed: Bed, tmp_path: Path) -> None:
    one, two, three = bed.sites
    key = deploy(one, written(tmp_path, spread(n=(two, "a"), m=(three, "b"))))["id"]
    steps = (
        spread(n=(two, "a")),
        spread(n=(two, "a"), k=(three, "c")),
        spread(n=(two, "ad"), k=(three, "c")),
        spread(n=(two, "ad"), k=(three, "ce")),
        spread(n=(two, "d"), k=(three, "ce")),
    )
    for tree in steps:
        before = containers(bed, key)
        applied(one, key, written(tmp_path, tree), "--wait")
        homes = {"n": two, "k": three}
        settles(
            bed,
            key,
            **{name: homes[node] for node, spec in tree["nodes"].items() for name in spec["allocations"]},
        )
        after = containers(bed, key)
        assert all(after[name] == before[name] for name in after.keys() & before.keys())
        manifest = one.ask("/dms/node/deployment/manifest", ID=key)["Manifest"]
        assert (manifest["nodes"].keys(), len(manifest["allocations"])) == (tree["nodes"].keys(), len(after))


def test_full_provider_accepts_an_update_and_rollback_on_the_same_port(bed: Bed, tmp_path: Path) -> None:
    one, two, _ = bed.sites
    node = two.read("/nodes/", ordering="created_at")["items"][0]
    cores = two.read(f"/nodes/{node['id']}/ledger/")["free"]["cpu_cores"]
    tree = spread(n=(two, "ab"))
    tree["nodes"]["n"]["ports"] = [{"public": 0, "private": 80, "allocation": "b"}]
    large = SERVICE["resources"] | {"cpu": {"cores": round(cores - 0.1, 2)}}

    def file(number: int, *, works: bool = True) -> str:
        both = {"a": version(number, works=works, resources=large), "b": version(number)}
        return written(tmp_path, tree | {"allocations": both})

    began, key = time.time(), deploy(one, file(1))["id"]
    [port] = [row["port"] for row in two.read("/ports/")["items"]]
    plan = applied(one, key, file(2), "--dry-run")
    assert "no capacity for both" in plan["Difference"]["allocations"][0]["gap"]
    applied(one, key, file(2), "--wait")
    applied(one, key, file(3, works=False), "--wait", code=1)
    settles(bed, key, a=two, b=two)
    assert [one.cli("exec", key, name, "--", "sh", "-c", "echo $V").stdout for name in "ab"] == ["2\n", "2\n"]
    assert [row["port"] for row in two.read("/ports/")["items"]] == [port]
    assert twice(runs_on(two.docker, began, time.time(), f"{LABEL}.allocation")) == []


@pytest.mark.ci
def test_a_version_that_crashes_at_a_provider_shows_its_last_lines(bed: Bed, tmp_path: Path) -> None:
    one, two, _ = bed.sites
    tree = spread(n=(two, "a"))
    key = deploy(one, written(tmp_path, tree | {"allocations": {"a": version(1)}}))["id"]
    bad = written(
        tmp_path, tree | {"allocations": {"a": version(2, works=False, failure_recovery="one_for_one")}}
    )
    told = one.cli("apply", "-f", bad, "--name", key, "--wait", check=False, timeout_s=2 * PATIENCE_S).stderr
    assert told.endswith("== last lines of a~2\nversion 2\n")
    wait_for(
        lambda: len(list(one.home.glob(f"work/deployments/{key}/n.a/*/.whole"))) > 1, what="its stored log"
    )
    assert one.cli("logs", key, "a~2").stdout == "version 2\n"


def test_commands_reach_the_intended_instance_while_two_versions_run(bed: Bed, tmp_path: Path) -> None:
    one, two, _ = bed.sites
    check = {"type": "command", "exec": ["sh", "-c", "[ $V = 1 ] || [ -e /tmp/go ]"], "interval": "1s"}
    check |= {"start_period": "5m"}

    def file(number: int) -> str:
        return written(
            tmp_path, spread(n=(two, "a")) | {"allocations": {"a": version(number, healthcheck=check)}}
        )

    key = deploy(one, file(1))["id"]
    [(_, old, _)] = containers(bed, key)["a"]
    applied(one, key, file(2))
    wait_for(lambda: len(containers(bed, key)["a"]) == 2, what="both instances", timeout_s=PATIENCE_S)
    wait_for(lambda: "version 2" in one.cli("logs", key, "a~2", check=False).stdout, what="the new log")
    assert one.cli("logs", key, "a").stdout == "version 1\n"
    assert one.cli("exec", key, "a", "--", "sh", "-c", "echo $V").stdout == "1\n"
    [new] = (found for _, found, _ in containers(bed, key)["a"] if found != old)
    two.within("docker", "-H", two.docker, "exec", new, "touch", "/tmp/go")
    settles(bed, key, a=two)
    assert one.cli("exec", key, "a", "--", "sh", "-c", "echo $V").stdout == "2\n"
    assert [one.cli("logs", key, name).stdout for name in ("a", "a~1")] == ["version 2\n", "version 1\n"]


@pytest.mark.parametrize("more", [{}, REDEPLOY], ids=["stays", "redeploys"])
def test_partition_during_an_update_runs_nothing_twice(bed: Bed, tmp_path: Path, more: Tree) -> None:
    one, two, _ = bed.sites
    slow = {"update": {"order": "stop-first"}}

    def file(number: int) -> str:
        service = version(number, **slow)
        service["execution"] |= {
            "cmd": ["sh", "-c", "trap 'echo ending; sleep 5; exit' TERM; sleep 900 & wait"]
        }
        tree = {"version": "V1", "allocations": {"a": service}}
        return written(tmp_path, tree | {"nodes": {"n": {"allocations": ["a"], **more}}})

    with drained(one, bed.sites[2]):
        began, key = time.time(), deploy(one, file(1))["id"]
    [(_, old, _)] = containers(bed, key)["a"]
    applied(one, key, file(2))
    wait_for(
        lambda: "ending" in two.within("docker", "-H", two.docker, "logs", old), what="the stop", every_s=0.2
    )
    bed.cli("partition", "site2|site1,site3")
    wait_for(
        lambda: "is lost" in timeline(one, key),
        what="the loss of the site",
        timeout_s=2 * PATIENCE_S,
        every_s=2,
    )
    bed.cli("heal")
    wait_for(
        lambda: status(one, key) == "Running" and sum(len(lines(site)) for site in bed.sites) == 1,
        what="one instance",
        timeout_s=2 * PATIENCE_S,
        every_s=2,
    )
    assert len(containers(bed, key)["a"]) == 1
    runs = [
        run for site in bed.sites for run in runs_on(site.docker, began, time.time(), f"{LABEL}.allocation")
    ]
    assert twice(runs) == []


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
