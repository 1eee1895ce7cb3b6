"""One small machine for several workloads: who starts before whom, and who ends when memory runs out."""

from typing import Any

import pytest

from tests.support.live.operations import (
    deploy,
    get_deployment_info,
    get_only_allocation,
    make_ensemble,
    shut_down,
    wait_for_status,
)
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site

MIB = 1 << 20


@pytest.fixture(scope="module")
def small(site: Site) -> Site:
    """The site, which offers one core and about 300 MiB."""
    require("docker")
    site.cli("onboard", "--cpu", "1", "--ram", "300MiB", "--disk", "4GiB", "--no-gpu")
    return site


def sized(cores: float, command: str = "sleep 600", **more: Any) -> dict[str, Any]:
    resources = {"cpu": {"cores": cores}, "ram": {"size": "32MiB"}, "disk": {"size": "64MiB"}}
    return make_ensemble(command, resources=resources, **more)


def test_small_jobs_overtake_a_large_waiting_one(small: Site) -> None:
    runs = deploy(small, sized(0.6), MaxRuntimeSeconds=600)
    wait_for_status(small, runs, "Running")
    large = deploy(small, sized(1), Queue=True)
    wait_for(
        lambda: get_deployment_info(small, large)["Reason"].startswith("waiting: "),
        what="its place in the queue",
    )
    long = small.json("plan", "-f", "-", stdin=str(sized(0.2)).replace("'", '"'), check=False)
    assert not long["placeable"]
    assert "which waits for 1 core" in long["reasons"][0]["message"]
    assert "max_runtime" in long["reasons"][0]["hint"]
    short = deploy(small, sized(0.2, "true", kind="task"), MaxRuntimeSeconds=60)
    wait_for_status(small, short, "Completed")
    assert get_deployment_info(small, large)["Status"] == "Preparing"
    shut_down(small, runs)
    wait_for_status(small, large, "Running")
    shut_down(small, large)


def holding(size: int, reserved: int) -> dict[str, Any]:
    """A service that holds so many MiB, and may use all that the machine offers."""
    # `tail` holds it. Once it has ended, writing to it ends the rest.
    command = f"{{ head -c {size * MIB} /dev/zero; while sleep 1; do echo; done; }} | tail -c {size * MIB}"
    ram = {"size": f"{reserved}MiB", "limit": "offer"}
    disk = {"size": 0, "limit": "offer"}
    return make_ensemble(command, resources={"cpu": {"cores": 0.3}, "ram": ram, "disk": disk})


def test_workload_furthest_over_its_reservation_is_killed_when_memory_runs_out(small: Site) -> None:
    within = deploy(small, holding(140, reserved=160))
    wait_for_status(small, within, "Running")
    over = deploy(small, holding(200, reserved=32))
    assert "furthest over its 32 MiB" in wait_for_status(small, over, "Failed")["Reason"]
    assert get_only_allocation(small, over)["reason"] == "oom_killed"
    assert get_only_allocation(small, within)["status"] == "running"
    shut_down(small, within)
