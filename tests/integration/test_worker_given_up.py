"""`worker end --force` with real containers, on a worker node that has a network and a Docker Engine of its own."""

from collections.abc import Iterator

import pytest

from tests.support.multisite.worker_machines import (
    deploy_ensemble,
    find_running_machines,
    get_node,
    is_running_elsewhere,
    list_containers,
    make_ensemble,
)
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.testbed import Bed, create_testbed

pytestmark = pytest.mark.timeout(600)
OFFER = ("--cpu", "1", "--ram", "3", "--disk", "1", "--no-gpu")


@pytest.fixture
def bed(monkeypatch: pytest.MonkeyPatch) -> Iterator[Bed]:
    require("docker")
    require("postgres")
    monkeypatch.setenv("DMS_PART_LOST_S", "3600")  # nothing moves unless the command lets it
    with create_testbed("--nodes", "1", "--workers", "1", "--no-onboard") as testbed:
        yield testbed


def test_forced_removal_moves_movable_work_fails_the_rest_and_cleans_up_on_return(bed: Bed) -> None:
    (site,), (worker,) = bed.sites, bed.workers
    site.cli("offboard")  # so that both deployments begin on the worker
    site.cli("onboard", "--node", worker.name, *OFFER)
    movable = deploy_ensemble(site, make_ensemble("movable", failure_recovery="redeploy"))
    fixed = deploy_ensemble(site, make_ensemble("fixed"))
    site.cli("onboard", *OFFER)
    end = ("worker", "end", "--node", worker.name)
    assert f"the worker of {worker.name} runs" in site.cli(*end, "--force", check=False).stderr

    bed.cli("kill", worker.name)
    wait_for(
        lambda: get_node(bed, worker.name)["state"] == "node lost", what="its loss", timeout_s=120, every_s=3
    )
    assert "--force" in site.cli(*end, check=False).stderr
    assert find_running_machines(bed, movable) == find_running_machines(bed, fixed) == [worker.name]

    assert site.json(*end, "--force")["Allocations"] == 2
    wait_for(
        lambda: is_running_elsewhere(bed, movable, worker.name),
        what="its new place",
        timeout_s=120,
        every_s=3,
    )
    wait_for(lambda: site.json("show", fixed)["status"] == "Failed", what="the end of the other deployment")
    assert "was given up" in site.json("show", fixed)["reason"]

    bed.cli("start", worker.name)
    wait_for(
        lambda: not list_containers(worker, running=False), what="the removal of its containers", timeout_s=60
    )
    assert (find_running_machines(bed, movable), find_running_machines(bed, fixed)) == ([site.name], [])
