"""Compose projects and groups over several sites start in their order, or together. The engines are the judge."""

import time
from pathlib import Path

import pytest

from tests.support.history import Run, list_runs
from tests.support.multisite.deployments import get_peer_id, get_status
from tests.support.multisite.services import PATIENCE_S, get_container_sites, list_containers
from tests.support.multisite.updates import bed as bed
from tests.support.rotation import rotate
from tests.support.services import wait_for
from tests.support.testbed import Bed
from workers.executors.base import LABEL

pytestmark = pytest.mark.timeout(900)
CHAIN = """
name: chain
services:
  first:
    image: dms.local/base:1
    command: [sleep, "2"]
    x-dms: {{peer: {0}}}
  second:
    image: dms.local/base:1
    command: [sh, -c, "trap exit TERM; rm -f /tmp/up; sleep 3; touch /tmp/up; sleep 900 & wait"]
    healthcheck: {{test: [CMD, test, -e, /tmp/up], interval: 1s, retries: 60}}
    depends_on: {{first: {{condition: service_completed_successfully}}}}
    x-dms: {{peer: {1}}}
  third:
    image: dms.local/base:1
    command: [sh, -c, "trap exit TERM; sleep 900 & wait"]
    depends_on: {{second: {{condition: service_healthy}}}}
    x-dms: {{peer: {2}}}
"""
GROUP = """
name: group
services:
  work:
    image: dms.local/base:1
    command: [sh, -c, "trap exit TERM; echo rank $$DMS_RANK of $$DMS_GROUP_SIZE >> /data/runs; sleep 900 & wait"]
    volumes: ["data:/data"]
    restart: always
    scale: 2
    x-dms: {spread: true, group: true}
volumes: {data: {}}
"""


def deployed(bed: Bed, folder: Path, text: str) -> str:
    (folder / "compose.yaml").write_text(text)
    file = str(folder / "compose.yaml")
    return str(bed.sites[0].json("deploy", "-f", file, "--wait", timeout_s=2 * PATIENCE_S)["id"])


def runs_since(bed: Bed, since_s: float) -> list[Run]:
    return sorted(
        run
        for site in bed.sites
        for run in list_runs(site.docker, since_s, time.time(), f"{LABEL}.allocation")
    )


@pytest.mark.parametrize("sites", rotate([[1, 0, 2], [2, 1, 0]], 1, others=pytest.mark.soak))
def test_depends_on_holds_between_sites_at_each_start(bed: Bed, tmp_path: Path, sites: list[int]) -> None:
    began, one = time.time(), bed.sites[0]
    key = deployed(bed, tmp_path, CHAIN.format(*(get_peer_id(bed.sites[number]) for number in sites)))
    first, second, third = runs_since(bed, began)
    assert [run.engine for run in (first, second, third)] == [bed.sites[number].docker for number in sites]
    assert first.until < second.since < third.since - 3e9

    one.cli("stop", key)
    wait_for(lambda: get_status(one, key) == "Completed", what="the stop", timeout_s=PATIENCE_S)
    began = time.time()
    one.cli("start", key)
    wait_for(lambda: len(list_containers(bed, key)) == 2, what="both services", timeout_s=PATIENCE_S)
    second, third = runs_since(bed, began)
    assert second.allocation.endswith(".second") and second.since < third.since - 3e9


def test_group_across_sites_restarts_as_a_whole(bed: Bed, tmp_path: Path) -> None:
    began, one = time.time(), bed.sites[0]
    key = deployed(bed, tmp_path, GROUP)
    homes = get_container_sites(bed, key)
    assert len({site for (site,) in homes.values()}) == 2

    seen: dict[str, Run] = {}

    def anew(*command: str) -> None:
        """Run a command, or kill a copy, and wait for the next run of the group."""
        before = list_containers(bed, key)
        if command:
            one.cli(*command, timeout_s=2 * PATIENCE_S)
        else:
            name, container, _ = max(found for (found,) in before.values())
            (site,) = (site for site in bed.sites if site.name == name)
            site.within("docker", "-H", site.docker, "kill", container)

        def replaced() -> bool:
            now = list_containers(bed, key)
            fresh = len(now) == 2 and all(now[name] != before.get(name) for name in now)
            return fresh and get_status(one, key) == "Running"

        wait_for(replaced, what=f"a new run after {command or 'a kill'}", timeout_s=PATIENCE_S)
        # An engine remembers only its last few hundred events.
        seen.update({run.container: run for run in runs_since(bed, began)})

    anew()
    assert get_container_sites(bed, key) == homes
    (free,) = (site for site in bed.sites if [site.name] not in homes.values())
    anew("move", "--yes", key, "--only", "work-2", "--to", get_peer_id(free))
    assert get_container_sites(bed, key) == homes | {"work-2": [free.name]}
    told = one.cli("exec", key, "work-2", "--", "cat", "/data/runs").stdout.splitlines()
    assert told == ["rank 1 of 2"] * 3

    runs = sorted(seen.values())
    assert all(run.until for run in runs[:4])
    assert len(runs) == 6
    for number in (2, 4):
        assert max(run.until for run in runs[:number]) < runs[number].since
