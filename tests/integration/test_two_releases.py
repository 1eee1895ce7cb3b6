"""A site of this release and one of an earlier release: each works for the other, within what both know."""

from __future__ import annotations

import json
import random
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.history import find_overlapping_runs, list_runs
from tests.support.leftovers import list_routers
from tests.support.multisite.deployments import (
    WEB,
    deploy,
    get_held_resources,
    get_peer_id,
    get_placement,
    make_ensemble,
    plan_deployment,
    shut_down,
    write_ensemble,
)
from tests.support.multisite.services import list_containers
from tests.support.multisite.updates import (
    apply_ensemble,
    list_ledger_lines,
    make_spread_ensemble,
    make_versioned_service,
    wait_until_settled,
)
from tests.support.multisite.volumes import check_volumes_stay_apart
from tests.support.people import Person
from tests.support.releases import V0_1, V0_2, V0_3, V0_4, V0_5, V0_6, get_release_source
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed
from workers.executors.base import LABEL

pytestmark = [pytest.mark.xdist_group("two releases"), pytest.mark.timeout(600)]
# These have the earlier protocol: they replace whole parts, and sign no statements.
BEFORE_0_3 = (V0_1, V0_2)
SOAK_0_1, SOAK_0_3, SOAK_0_4, SOAK_0_5 = (
    pytest.param(commit, marks=pytest.mark.soak) for commit in (V0_1, V0_3, V0_4, V0_5)
)


def only_with(*releases: object) -> pytest.MarkDecorator:
    """Name the first releases of the fixture, in its order: pytest groups the tests by the place in this list."""
    return pytest.mark.parametrize("release", releases, indirect=True, scope="module")


@pytest.fixture(scope="module", params=[V0_2, SOAK_0_1, SOAK_0_3, SOAK_0_4, SOAK_0_5, V0_6])
def release(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def bed(release: str) -> Iterator[Bed]:
    with create_testbed("--nodes", "2", "--release", f"{get_release_source(release)}:1") as running:
        running.sites[0].cli("capability", "--price", "0.02 EUR per core, 1 EUR")
        yield running


def _metered(site, key):
    return [one for one in site.ask("/dms/node/cost/list", By="deployment")["Lines"] if one["ID"] == key]


@pytest.mark.parametrize(("orchestrator", "provider"), [(0, 1), (1, 0)])
def test_each_release_runs_work_placed_by_the_other(
    bed: Bed, release: str, tmp_path: Path, orchestrator: int, provider: int
) -> None:
    here, there = bed.sites[orchestrator], bed.sites[provider]
    before = get_held_resources(there)
    talks = WEB["execution"] | {"cmd": ["sh", "-c", "echo it runs; sleep 600"]}
    tree = {
        "allocations": {"web": WEB | {"execution": talks}},
        "nodes": {"one": {"allocations": ["web"], "peer": get_peer_id(there)}},
    }
    key = deploy(here, write_ensemble(tmp_path, tree))["id"]
    assert get_placement(here, key) == {"one": get_peer_id(there)}
    if orchestrator == 1:
        # The earlier release has read the sum for an hour: the dearest bid gets the whole weight.
        (bid,) = [one for one in here.json("get", "bids", key)["items"] if one["verdict"] == "won"]
        assert bid["terms"]["price"] == 4.0
    assert len(get_held_resources(there)[1]) == len(before[1]) + 1
    wait_for(lambda: "it runs" in here.cli("logs", key, check=False).stdout, what="its log", timeout_s=60)
    assert here.cli("exec", key, "--", "echo", "a command").stdout == "a command\n"
    if orchestrator == 0 and release == V0_1:
        refused = here.cli("cp", f"{key}:/etc/hostname", "-", check=False)
        assert "runs release 0.1.0, and this work on files needs 0.2.0" in refused.stderr
    shut_down(here, key)
    wait_for(lambda: get_held_resources(there) == before, what="nothing to stay", timeout_s=60)
    # This release meters in both directions, though those before 0.3 sign no statements.
    (line,) = wait_for(lambda: _metered(bed.sites[0], key), what="its line")
    assert line["Given"] == (provider == 0)
    closed = bed.sites[0].cli("costs", "close", bed.sites[1].did, "--json", check=False)
    assert ("urn:dms:problem:earlier_release" in closed.stdout) is (release in BEFORE_0_3)


def test_update_rolls_back_and_replaces_a_whole_part_only_before_release_0_3(
    bed: Bed, release: str, tmp_path: Path
) -> None:
    here, there = bed.sites

    def file(changed: dict[str, Any]) -> str:
        tree = make_spread_ensemble(n=(there, "ab"), m=(here, "c"))
        return write_ensemble(tmp_path, tree | {"allocations": tree["allocations"] | {"a": changed}})

    began, key = time.time(), deploy(here, file(make_versioned_service(1)))["id"]
    before, whole = list_containers(bed, key), release in BEFORE_0_3
    plan = apply_ensemble(here, key, file(make_versioned_service(2)), "--dry-run")["Difference"][
        "allocations"
    ]
    assert [one["name"] for one in plan if "earlier release" in one["gap"]] == (["a", "b"] if whole else [])
    for service, code in ((make_versioned_service(2), 0), (make_versioned_service(3, works=False), 1)):
        apply_ensemble(here, key, file(service), "--wait", code=code)
        wait_until_settled(bed, key, a=there, b=there, c=here)
        assert here.cli("exec", key, "a", "--", "sh", "-c", "echo $V").stdout == "2\n"
    assert {name for name, one in list_containers(bed, key).items() if one == before[name]} == (
        {"c"} if whole else {"b", "c"}
    )
    if whole:
        assert find_overlapping_runs(list_runs(there.docker, began, time.time(), f"{LABEL}.allocation")) == []
    shut_down(here, key)
    wait_for(lambda: not list_ledger_lines(there), what="an empty ledger", timeout_s=60)


def test_earlier_release_gets_only_work_with_features_that_it_supports(
    bed: Bed, release: str, tmp_path: Path
) -> None:
    here, there = bed.sites
    tree = {
        "allocations": {"web": WEB | {"execution": WEB["execution"] | {"pull_policy": "never"}}},
        "nodes": {"one": {"allocations": ["web"], "peer": get_peer_id(there)}},
    }
    found = plan_deployment(here, write_ensemble(tmp_path, tree))
    assert found["placeable"] is (release != V0_1)
    assert ("pull_policy needs release 0.2.0" in json.dumps(found)) is (release == V0_1)


@only_with(V0_2)  # files travel since 0.2.0
@pytest.mark.parametrize("orchestrator", [0, 1])
def test_upload_and_results_are_transferred_between_releases(
    bed: Bed, tmp_path: Path, orchestrator: int
) -> None:
    here, out = bed.sites[orchestrator], tmp_path / "out"
    (tmp_path / "source").write_text("text")
    command = ["run", "--cpu", "0.1", "--rm", "--upload", str(tmp_path), "--results", f"made:{out}"]
    here.cli("drain")
    try:
        here.cli(*command, "dms.local/base:1", "--", "sh", "-c", "cp source made; touch -d @1600000000 made")
    finally:
        here.cli("drain", "--off")
    assert (out.read_text(), out.stat().st_mtime) == ("text", 1_600_000_000)


@pytest.mark.parametrize("orchestrator", [0, 1])
def test_multi_chunk_files_are_transferred_between_releases(
    bed: Bed, release: str, tmp_path: Path, orchestrator: int
) -> None:
    if release == V0_1:
        pytest.skip("files travel since 0.2.0")
    here, out, content = bed.sites[orchestrator], tmp_path / "out", random.Random(3).randbytes(3 << 20)
    (tmp_path / "source").write_bytes(content)
    command = ["run", "--cpu", "0.1", "--rm", "--upload", str(tmp_path), "--results", f"made:{out}"]
    here.cli("drain")
    try:
        here.cli(*command, "dms.local/base:1", "--", "cp", "source", "made")
    finally:
        here.cli("drain", "--off")
    assert out.read_bytes() == content


def test_job_without_a_disk_size_runs_with_a_fixed_one_at_the_earlier_release(bed: Bed) -> None:
    current, earlier = bed.sites
    job = ["--cpu", "0.1", "dms.local/base:1", "--", "true"]
    key = current.cli("run", "--detach", "--on", earlier.name, *job).stdout.strip()
    current.cli("wait", key)
    assert "ends if it writes more than 512 MiB" in current.cli("show", key).stdout

    submitted = current.cli("run", "--url", earlier.url, "--token", earlier.token, "--rm", *job)
    assert "may write only 512MiB" in submitted.stderr


@only_with(V0_2, SOAK_0_1)
def test_two_people_have_their_own_volumes_at_the_earlier_release(bed: Bed, tmp_path: Path) -> None:
    ann, _ = check_volumes_stay_apart(*bed.sites, tmp_path)
    assert "can neither show nor delete volumes" in ann.cli("volumes", "delete", "work", check=False).stderr


@only_with(V0_2, SOAK_0_1)
def test_the_timeline_says_that_the_earlier_release_keeps_no_container(bed: Bed, tmp_path: Path) -> None:
    finn = Person.added(bed.sites[0], "finn", tmp_path)
    key, _ = finn.keeps(bed.sites[1])
    assert "loses all files that are not in a named volume" in finn.get(f"/deployments/{key}/events/").text
    finn.cli("stop", key, "--wait")


@only_with(V0_2, SOAK_0_1)
@pytest.mark.parametrize("orchestrator", [0, 1])
def test_an_ensemble_runs_over_both_releases_without_routers_and_only_this_one_has_a_firewall(
    bed: Bed, tmp_path: Path, orchestrator: int
) -> None:
    here, places = bed.sites[orchestrator], dict(zip(("new", "old"), bed.sites, strict=True))
    nodes = {name: {"allocations": [name], "peer": get_peer_id(site)} for name, site in places.items()}
    tree = {"version": "V1", "allocations": dict.fromkeys(places, WEB), "nodes": nodes}
    key = deploy(here, write_ensemble(tmp_path, tree))["id"]
    assert not any(list_routers(site) for site in bed.sites)
    if orchestrator == 0:
        assert "names do not reach" in here.cli("show", key).stdout
    for name, site in places.items():
        asks = ("timeout", "10", "wget", "-qO-", f"{site.url}/livez")
        reached = here.cli("exec", key, name, "--", *asks, check=False).returncode == 0
        assert reached is (name == "old" or site is here)
    shut_down(here, key)


@only_with(V0_2, SOAK_0_1)
def test_earlier_release_gets_no_work_that_restricts_egress(bed: Bed, tmp_path: Path) -> None:
    here, there = bed.sites
    nodes = {"one": {"allocations": ["web"], "peer": get_peer_id(there)}}
    found = plan_deployment(
        here, write_ensemble(tmp_path, {"egress": "none", "allocations": {"web": WEB}, "nodes": nodes})
    )
    assert not found["placeable"]
    assert "egress needs release 0.3.0" in json.dumps(found)


def test_removed_site_can_no_longer_place_work(bed: Bed, tmp_path: Path) -> None:
    here, there = bed.sites
    here.cli("peers", "end", there.did)
    assert refused(there, here) and not plan_deployment(there, pinned(here, tmp_path))["placeable"]


def refused(caller: BedSite, site: BedSite) -> bool:
    return caller.cli("actor", "cmd", "/public/hello", "--dest", site.did, check=False).returncode != 0


def pinned(site: BedSite, folder: Path) -> str:
    return write_ensemble(folder, make_ensemble(a={"peer": get_peer_id(site)}))
