"""Cancelled and too late in every phase, many at once, and two who want the same core: over real sites."""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.support.multisite.deployments import (
    SLEEP,
    ask_site,
    deploy,
    get_held_resources,
    get_peer_id,
    get_placement,
    get_status,
    shut_down,
    write_ensemble,
)
from tests.support.multisite.phases import make_pinned_ensemble, read_newest_deployment, wait_for_phase
from tests.support.rotation import rotate
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite


def as_before(bed: Bed, before: list[Any]) -> None:
    wait_for(
        lambda: [get_held_resources(site) for site in bed.sites] == before,
        what="what was before",
        timeout_s=60,
    )


@pytest.mark.parametrize(
    "phase", rotate(["Preparing", "Committing", "Provisioning", "Running"], 2, others=pytest.mark.soak)
)
def test_cancelling_in_any_phase_ends_the_deployment_and_leaves_nothing(
    idle: Bed, tmp_path: Path, phase: str
) -> None:
    one, two, _ = idle.sites
    before = [get_held_resources(site) for site in idle.sites]
    file = write_ensemble(tmp_path, make_pinned_ensemble(get_peer_id(two)))
    idle.cli("slow", "site1-site2", "60")
    known = (read_newest_deployment(one) or ("", ""))[0]
    asking = threading.Thread(target=lambda: one.cli("deploy", "-f", file, check=False), daemon=True)
    asking.start()
    key, _ = wait_for_phase(one, phase, known)
    shut_down(one, key)
    asking.join(60)
    assert get_status(one, key) == "Completed"
    as_before(idle, before)


@pytest.mark.parametrize("deadline_s", rotate([0.3, 0.8, 4], 1, others=pytest.mark.soak))
def test_missed_deadline_fails_the_deployment_with_the_reason(
    idle: Bed, tmp_path: Path, deadline_s: float
) -> None:
    one, two, _ = idle.sites
    before = [get_held_resources(site) for site in idle.sites]
    tree = make_pinned_ensemble(get_peer_id(two))
    tree["allocations"]["web"] = tree["allocations"]["web"] | {
        "healthcheck": {
            "type": "command",
            "exec": ["false"],
            "interval": "1s",
            "retries": 1000,
            "start_period": "60s",
        }
    }
    idle.cli("slow", "site1-site2", "100")
    failed = deploy(one, write_ensemble(tmp_path, tree), "--deadline", str(deadline_s), ok=False)
    assert failed["status"] == "Failed" and "the deadline passed" in failed["reason"]
    as_before(idle, before)


def runs(site: BedSite, key: str) -> bool:
    found = get_status(site, key)
    assert found not in {"Failed", "Completed"}, site.json("show", key)["reason"]
    return found == "Running"


def test_ten_clients_submit_the_same_ensemble_and_all_of_them_run(idle: Bed) -> None:
    one = idle.sites[0]
    before = [get_held_resources(site) for site in idle.sites]
    tree = {"version": "V1", "allocations": {"a": SLEEP}, "nodes": {"n": {"allocations": ["a"]}}}

    def submit(_: int) -> str:
        return str(ask_site(one, "/dms/node/deployment/new", Ensemble=json.dumps(tree))["EnsembleID"])

    with ThreadPoolExecutor(10) as pool:
        keys = list(pool.map(submit, range(10)))
    assert len(set(keys)) == 10
    for key in keys:
        wait_for(partial(runs, one, key), what="Running", timeout_s=60)
    with ThreadPoolExecutor(10) as pool:
        list(pool.map(lambda key: shut_down(one, key), keys))
    as_before(idle, before)


def test_two_orchestrators_want_the_last_core_and_one_gets_it(idle: Bed, tmp_path: Path) -> None:
    one, two, three = idle.sites
    before = [get_held_resources(site) for site in idle.sites]
    offered = json.loads(two.cli("resources", "--json").stdout)["onboarded"]["cpu_cores"]
    resources = {"cpu": {"cores": offered}, "ram": {"size": "64MiB"}, "disk": {"size": "100MiB"}}
    all_of_it = SLEEP | {"resources": resources}
    tree = {
        "version": "V1",
        "allocations": {"a": all_of_it},
        "nodes": {"n": {"allocations": ["a"], "peer": get_peer_id(two)}},
    }
    file = write_ensemble(tmp_path, tree)

    def submit(site: BedSite) -> tuple[BedSite, dict[str, Any]]:
        done = site.cli("deploy", "-f", file, "--wait", "--timeout", "60", "--json", check=False)
        return site, json.loads(done.stdout)

    with ThreadPoolExecutor(2) as pool:
        found = list(pool.map(submit, [one, three]))
    assert sorted(document["status"] for _, document in found) == ["Failed", "Running"]
    ((losing, loser),) = [pair for pair in found if pair[1]["status"] == "Failed"]
    # Refused while bidding or at the commit: either way the number that is missing is said.
    told = ask_site(losing, "/dms/node/deployment/info", ID=loser["id"])["Reasons"]
    assert any("core" in json.dumps(line) or "cpu" in json.dumps(line) for line in told), told
    ((winner, document),) = [pair for pair in found if pair[1]["status"] == "Running"]
    assert get_placement(winner, document["id"]) == {"n": get_peer_id(two)}
    assert len(ask_site(two, "/dms/node/allocations/list")["allocations"]) == 1
    shut_down(winner, document["id"])
    as_before(idle, before)
