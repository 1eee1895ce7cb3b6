"""Leases between two real sites whose Redis is silent: healthy work stays, and work without a lease ends."""

from collections.abc import Iterator
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta

import pytest
from docker import DockerClient

from tests.support.live.operations import (
    deploy,
    get_only_allocation,
    make_ensemble,
    onboard_when_free,
    pause_process,
    query_column,
    remove_all_work,
    wait_for_status,
)
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site, running_site
from workers.executors.base import LABEL

LOST = timedelta(seconds=23)
ENVIRONMENT = {
    "DMS_P2P": "off",
    "DMS_PEER_PLAIN_HTTP": "1",
    "DMS_JOB_LEASE_S": "15",
    "DMS_JOB_REPORT_S": "2",
    "DMS_PERIODIC_NOTED_S": "1",
    "DMS_PART_LOST_S": str(LOST.seconds),
}


@pytest.fixture(scope="module")
def sites() -> Iterator[tuple[Site, Site]]:
    """One that orchestrates and has nothing to offer, and one that provides."""
    require("docker")
    with ExitStack() as stack:
        asking, providing = (stack.enter_context(running_site(ENVIRONMENT)) for _ in range(2))
        onboard_when_free(providing)
        link = asking.json("invite", "--can", "/dms/deployment", "--want", "/dms/deployment")["Link"]
        providing.cli("join", link, "--yes")
        yield asking, providing


@pytest.fixture
def job(sites: tuple[Site, Site]) -> Iterator[str]:
    """A service on the provider that keeps its lease, because it would be placed again."""
    asking, _ = sites
    tree = make_ensemble(["sleep", "600"])
    tree["nodes"]["here"]["failure_recovery"] = "redeploy"
    key = deploy(asking, tree)
    wait_for_status(asking, key, "Running")
    yield key
    remove_all_work(asking)


def containers(engine: DockerClient, job: str) -> list[str]:
    return [one["Id"] for one in engine.api.containers(filters={"label": f"{LABEL}.deployment={job}"})]


def test_a_job_outlasts_its_lease_while_both_brokers_are_silent(
    sites: tuple[Site, Site], job: str, docker_client: DockerClient
) -> None:
    asking, providing = sites
    (container,) = containers(docker_client, job)

    def renewed_at() -> datetime:
        (at,) = query_column(
            providing, "SELECT confirmed_at FROM deployments_job WHERE deployment_id = ?", job
        )
        return datetime.fromisoformat(at).replace(tzinfo=UTC)

    with pause_process(asking, "redis"), pause_process(providing, "redis"):
        until = datetime.now(UTC) + LOST
        wait_for(lambda: renewed_at() > until, timeout_s=60, every_s=0.5, what="renewals of the lease")
    back = datetime.now(UTC)
    wait_for(lambda: swept_since(asking, back), timeout_s=60, every_s=0.5, what="the sweeps for lost work")
    assert containers(docker_client, job) == [container]
    assert get_only_allocation(asking, job)["status"] == "running"
    assert query_column(asking, "SELECT text FROM deployments_deploymentevent WHERE kind = 'recovery'") == []
    for site in sites:
        assert query_column(site, "SELECT text FROM node_nodeevent WHERE text LIKE 'lost%'") == []


def swept_since(site: Site, since: datetime) -> bool:
    runs = query_column(site, "SELECT last_run_at FROM node_periodictask WHERE name IN ('sites', 'nodes')")
    return all(datetime.fromisoformat(at).replace(tzinfo=UTC) > since for at in runs)


def test_a_job_whose_lease_is_over_ends_while_the_broker_is_silent(
    sites: tuple[Site, Site], job: str, docker_client: DockerClient
) -> None:
    asking, providing = sites
    assert containers(docker_client, job)

    def of_job(name: str) -> list[str]:
        return query_column(providing, f"SELECT {name} FROM deployments_deployment WHERE id = ?", job)

    with pause_process(providing, "redis"), pause_process(asking, "web"), pause_process(asking, "worker"):
        wait_for(lambda: of_job("status") == ["Failed"], timeout_s=60, every_s=0.5, what="the job's end")
        assert containers(docker_client, job) == []
    assert of_job("reason")[0].startswith("its managing site was silent")
