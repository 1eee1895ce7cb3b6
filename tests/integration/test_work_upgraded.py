"""Two sites of an earlier release that work for each other are upgraded in turn, and no container notices."""

import json
from functools import partial
from pathlib import Path

import pytest

from tests.support.multisite.deployments import (
    deploy,
    get_held_resources,
    get_status,
    shut_down,
    write_ensemble,
)
from tests.support.multisite.services import (
    PATIENCE_S,
    get_allocation_statuses,
    get_container_sites,
    list_containers,
    make_services,
    pin_to,
    wait_for_statuses,
)
from tests.support.releases import V0_2, V0_3, V0_4, V0_5, V0_6, V0_7, get_release_source
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed

pytestmark = pytest.mark.timeout(1800)


class Work:
    """What one site orchestrates before the upgrades: a deployment on both sites, and one that has ended."""

    def __init__(self, bed: Bed, here: BedSite, there: BedSite, folder: Path) -> None:
        self.bed, self.here, self.there = bed, here, there
        self.ended = deploy(here, write_ensemble(folder, make_services(far=pin_to(there))))["id"]
        shut_down(here, self.ended)
        tree = make_services(
            own=pin_to(here), far=pin_to(there), used=pin_to(there), resting=pin_to(there), idle=pin_to(here)
        )
        self.key = deploy(here, write_ensemble(folder, tree))["id"]
        for name in ("resting", "idle"):
            here.cli("stop", self.key, name)
        wait_for_statuses(here, self.key, resting="terminated", idle="terminated")

    def picture(self) -> object:
        """Return the containers, the id, status and attempt of each allocation, and the timeline of the ended work."""
        rows = self.here.ask("/dms/node/deployment/info", ID=self.key)["Allocations"]
        listed = sorted((row["id"], row["status"], row["attempt"]) for row in rows)
        statuses = [get_status(self.here, key) for key in (self.key, self.ended)]
        events = json.loads(self.here.cli("--json", "show", self.ended).stdout)["events"]
        timeline = [(event["at"], event["kind"], event["text"]) for event in events]
        return list_containers(self.bed, self.key), listed, statuses, timeline

    def use(self) -> None:
        """Restart, stop and start one service of the other site, and read logs. Its neighbours must not notice."""
        here, key, before = self.here, self.key, list_containers(self.bed, self.key)
        here.cli("restart", key, "used")
        wait_for(
            lambda: list_containers(self.bed, key).get("used") not in (None, before["used"]),
            what="its restart",
            timeout_s=PATIENCE_S,
        )
        wait_for_statuses(here, key, used="running")
        here.cli("stop", key, "used")
        wait_for_statuses(here, key, used="terminated")
        assert "used" not in list_containers(self.bed, key)
        here.cli("start", key, "used")
        wait_for_statuses(here, key, used="running")
        for name in ("own", "far", "used"):
            wait_for(partial(self._logs, name), what=f"the log of {name}", timeout_s=PATIENCE_S)
        after = list_containers(self.bed, key)
        assert len(after["used"]) == 1 and after | {"used": []} == before | {"used": []}

    def _logs(self, name: str) -> bool:
        return "it runs" in self.here.cli("logs", self.key, name).stdout

    def start_the_rest(self) -> None:
        """Start what was stopped under the earlier release."""
        self.here.cli("start", self.key)
        self.here.cli("start", self.ended, "--wait")
        wait_for_statuses(
            self.here, self.key, **dict.fromkeys(get_allocation_statuses(self.here, self.key), "running")
        )
        found = get_container_sites(self.bed, self.key)
        assert (found["idle"], found["resting"]) == ([self.here.name], [self.there.name])
        assert get_container_sites(self.bed, self.ended) == {"far": [self.there.name]}


@pytest.mark.parametrize(
    "release",
    [V0_7, *(pytest.param(commit, marks=pytest.mark.soak) for commit in (V0_6, V0_5, V0_4, V0_3, V0_2))],
)
def test_work_in_both_roles_outlives_the_upgrade_of_each_site(release: str, tmp_path: Path) -> None:
    with create_testbed("--nodes", "3", "--release", f"{get_release_source(release)}:2") as bed:
        bed.cli("kill", "site1", "--machine")  # a test-bed's first site always runs this release
        one, two = bed.sites = bed.sites[1:]
        empty = [get_held_resources(site) for site in bed.sites]
        works = [Work(bed, one, two, tmp_path), Work(bed, two, one, tmp_path)]
        short = [
            (here, deploy(here, write_ensemble(tmp_path, make_services(far=pin_to(there))))["id"])
            for here, there in ((one, two), (two, one))
        ]
        # A site before 0.6 is refused, so nothing can be asked of it between the two upgrades.
        for upgraded in ([one], [two]) if release in (V0_6, V0_7) else ([one, two],):
            before = [work.picture() for work in works]
            bed.upgrade(*upgraded)
            assert [work.picture() for work in works] == before
            for work in works:
                assert "far started" in work.here.cli("show", work.ended).stdout
                work.use()
            while short:  # from 0.6 on, while one site still runs it
                here, key = short.pop()
                shut_down(here, key)
                assert get_container_sites(bed, key) == {}
        for work in works:
            work.start_the_rest()
            for key in (work.key, work.ended):
                shut_down(work.here, key)
        wait_for(
            lambda: [get_held_resources(site) for site in bed.sites] == empty,
            what="nothing to stay",
            timeout_s=90,
        )
