"""Two pooled sites of the last release are upgraded in turn, and no container notices. The tests run in order.

`lab` has PostgreSQL, and a Redis of its own with a password, whose queues outlast the site. `pc` has the defaults.
"""

import json
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

import docker
import httpx
import psycopg
import pytest
import redis

from capabilities.rules.version import RELEASE
from node.machines.rules.instances import to_public_allocation_id
from tests.support.live import operations
from tests.support.live.earlier_release import run_release
from tests.support.live.guarded_redis import run_guarded_redis
from tests.support.releases import V0_7, install_release
from tests.support.require import require
from tests.support.services import find_free_port, run_postgres, wait_for
from tests.support.site import Site, running_site

pytestmark = pytest.mark.timeout(600)
# Bids of a site on the same busy machine may be late.
SETTINGS = {"DMS_ONBOARD_MIN_PERCENT": "1", "DMS_BID_WINDOW_S": "15", "DMS_BID_QUIET_S": "10"}
# An upgrade on such a machine takes longer than a lease.
SETTINGS |= {"DMS_JOB_LEASE_S": "300", "DMS_PART_LOST_S": "400"}
SERVICE = "trap exit TERM; echo version {version}; sleep 900 & wait"
REDIS_DATABASE = 3
FOLLOWERS = 40
# The last release runs this while its worker is down.
QUEUE_A_STOP = """
from deployments.models import Deployment
from node.actors.invocation import invoke

leaving = Deployment.objects.get(name="leaving")
invoke(identity=leaving.owner, path="/dms/node/deployment/shutdown", payload={"ID": leaving.pk}, source="web")
"""


@dataclass
class Pool:
    lab: Site
    pc: Site
    source: Path
    ports: dict[Path, str]

    def start_last_release(self, site: Site) -> None:
        run_release(site, self.source, "up", "--detach", "--port", self.ports[site.home])

    def start_this_release(self, site: Site) -> None:
        site.up("--port", self.ports[site.home])
        other = self.pc if site is self.lab else self.lab

        def is_known() -> bool:
            site.ask("/dms/node/peers/ping", Host=other.document["did"])
            other.ask("/dms/node/peers/ping", Host=site.document["did"])
            return [row["version"] for row in other.read("/peers/")["items"]] == [RELEASE]

        wait_for(is_known, timeout_s=120, every_s=1, what="the news of the upgrade")

    def list_pairs(self) -> list[tuple[Site, Site]]:
        """Return each site as the owner, with the other as the lender."""
        return [(self.lab, self.pc), (self.pc, self.lab)]


def get_shop_name(owner: Site) -> str:
    return f"shop-{owner.environment['DMS_SITE_NAME']}"


def read_shop(owner: Site) -> dict:
    return owner.read(f"/deployments/{get_shop_name(owner)}/")


def make_shop(owner: Site, lender: Site, version: int = 1) -> dict:
    """Return an ensemble with a service on each site, and one at the lender that has the version."""

    def make_service(version: int) -> dict:
        return operations.make_ensemble(SERVICE.format(version=version))["allocations"]["one"]

    return {
        "version": "V1",
        "metadata": {"name": get_shop_name(owner)},
        "allocations": {"own": make_service(1), "far": make_service(1), "changing": make_service(version)},
        "nodes": {
            "here": {"allocations": ["own"], "peer": owner.document["peer_id"]},
            "there": {"allocations": ["far", "changing"], "peer": lender.document["peer_id"]},
        },
    }


def list_containers(owner: Site) -> dict[str, tuple[str, str]]:
    """Return the id and the start time of the shop's running containers, by the name of their service."""
    label = f"dms.deployment={read_shop(owner)['id']}"
    with closing(docker.from_env()) as engine:
        containers = engine.containers.list(filters={"label": [label, "dms.allocation"]}, ignore_removed=True)
    names = (to_public_allocation_id(container.labels["dms.allocation"]) for container in containers)
    return {
        name.rpartition(".")[2]: (container.id, container.attrs["State"]["StartedAt"])
        for name, container in zip(names, containers, strict=True)
    }


def describe_shop(owner: Site) -> tuple:
    deployment = read_shop(owner)
    rows = owner.read("/allocations/", deployment=deployment["id"])["items"]
    allocations = sorted((row["id"], row["status"], row["attempt"]) for row in rows)
    return deployment["status"], allocations, list_containers(owner)


def count_queued_messages(site: Site) -> int:
    with redis.Redis.from_url(site.environment["REDIS_URL"]) as broker:
        return sum(broker.llen(queue) for queue in broker.scan_iter(_type="list"))


@pytest.fixture(scope="module")
def pool(tmp_path_factory) -> Iterator[Pool]:
    """Both sites run the last release, and each has a shop that also uses the other."""
    require("docker")
    with ExitStack() as stack:
        broker = stack.enter_context(run_guarded_redis(tmp_path_factory.mktemp("redis")))
        servers = {
            "DATABASE_URL": stack.enter_context(run_postgres()),
            "REDIS_URL": f"{broker}/{REDIS_DATABASE}",
        }
        lab, pc = sites = [
            stack.enter_context(running_site(SETTINGS | settings, start=False))
            for settings in ({"DMS_SITE_NAME": "lab", **servers}, {"DMS_SITE_NAME": "pc"})
        ]
        pool = Pool(lab, pc, install_release(V0_7), {site.home: str(find_free_port()) for site in sites})
        for site in sites:
            pool.start_last_release(site)
            operations.onboard_when_free(site)
            stack.callback(remove_running_containers, site.document["did"])
        lab.cli("join", pc.json("invite", "--pool")["Link"], "--yes")
        for owner, lender in pool.list_pairs():
            owner.ask("/dms/node/deployment/consent/accept", Site=lender.document["did"])
        shops = [operations.deploy(owner, make_shop(owner, lender)) for owner, lender in pool.list_pairs()]
        for site, shop in zip(sites, shops, strict=True):
            operations.wait_for_status(site, shop, "Running")
        yield pool


def remove_running_containers(did: str) -> None:
    with closing(docker.from_env()) as engine:
        for container in engine.containers.list(filters={"label": f"dms.node={did}"}, ignore_removed=True):
            container.remove(force=True, v=True)
        engine.networks.prune(filters={"label": f"dms.node={did}"})


def test_running_work_and_queued_tasks_outlast_the_upgrade(pool):
    lab = pool.lab
    ensemble = operations.make_ensemble(SERVICE.format(version=1)) | {"metadata": {"name": "leaving"}}
    ensemble["nodes"]["here"]["peer"] = lab.document["peer_id"]
    operations.wait_for_status(lab, operations.deploy(lab, ensemble), "Running")
    before = [describe_shop(site) for site in (lab, pool.pc)]
    assert [sorted(containers) for *_, containers in before] == [["changing", "far", "own"]] * 2
    run_release(lab, pool.source, "site", "down")
    run_release(lab, pool.source, "shell", "-c", QUEUE_A_STOP, module="manage")
    assert count_queued_messages(lab)

    pool.start_this_release(lab)
    wait_for(lambda: lab.read("/deployments/leaving/")["outcome"] == "stopped", what="the queued stop")
    assert [describe_shop(site) for site in (lab, pool.pc)] == before
    assert "Traceback" not in lab.log("worker")


def test_update_on_a_lender_of_the_last_release_replaces_only_the_changed_service(pool, tmp_path):
    owner, lender = pool.lab, pool.pc
    before = list_containers(owner)
    (file := tmp_path / "shop.yaml").write_text(json.dumps(make_shop(owner, lender, version=2)))
    owner.cli("apply", "-f", str(file), "--name", get_shop_name(owner), "--wait")
    wait_for(
        lambda: "version 2" in owner.cli("logs", get_shop_name(owner), "changing").stdout, what="the new log"
    )
    assert {name for name, found in list_containers(owner).items() if found == before[name]} == {"own", "far"}
    assert owner.cli("exec", get_shop_name(owner), "far", "--", "echo", "inside").stdout == "inside\n"


def test_job_from_the_last_release_gets_its_files_and_returns_its_results(pool, tmp_path):
    owner, lender = pool.pc, pool.lab
    (tmp_path / "data").write_text("abc\n")
    options = ("--on", lender.environment["DMS_SITE_NAME"], "--upload", ".", "--results", "out")
    small = ("--cpu", "0.2", "--ram", "64MiB", "--disk", "64MiB")
    command = ("sh", "-c", "rev data > out; echo done")
    result = owner.cli("run", "--yes", *options, *small, operations.IMAGE, *command, folder=tmp_path)
    assert (result.stdout, (tmp_path / "out").read_text()) == ("done\n", "cba\n")


def test_work_outlasts_the_upgrade_of_the_second_site(pool):
    before = [describe_shop(site) for site in (pool.lab, pool.pc)]
    run_release(pool.pc, pool.source, "site", "down")
    pool.start_this_release(pool.pc)
    assert [describe_shop(site) for site in (pool.lab, pool.pc)] == before


def test_followers_of_a_log_hold_no_connection_to_postgresql(pool):
    lab = pool.lab
    path = f"/api/v1/allocations/{read_shop(lab)['id']}_here.own/logs/?follow=true"
    headers = {"Authorization": f"Bearer {lab.token}"}
    with (
        psycopg.connect(lab.environment["DATABASE_URL"], autocommit=True) as database,
        httpx.Client(base_url=lab.url, headers=headers, timeout=60, trust_env=False) as http,
        ExitStack() as stack,
    ):

        def count_connections() -> int:
            query = "SELECT numbackends FROM pg_stat_database WHERE datname = current_database()"
            return database.execute(query).fetchone()[0]

        logs = [stack.enter_context(http.stream("GET", path)).iter_lines() for _ in range(FOLLOWERS)]
        assert all("version 1" in next(log) for log in logs)
        wait_for(lambda: count_connections() < FOLLOWERS, what="followers without connections")


def test_work_of_the_last_release_stops_and_frees_both_sites(pool):
    sites = (pool.lab, pool.pc)
    with ThreadPoolExecutor() as threads:
        list(threads.map(lambda site: operations.shut_down(site, read_shop(site)["id"]), sites))
    wait_for(lambda: not any(map(list_containers, sites)), what="the end of the containers")
    wait_for(
        lambda: (
            not any(
                row["state"] == "allocated" for site in sites for row in site.read("/reservations/")["items"]
            )
        ),
        what="free ledgers",
    )


def test_site_uses_only_its_database_of_the_external_redis_and_logs_no_password(pool):
    lab = pool.lab
    assert {process["name"] for process in lab.processes} == {"supervisor", "web", "worker"}
    with redis.Redis.from_url(lab.environment["REDIS_URL"]) as broker:
        assert list(broker.info("keyspace")) == [f"db{REDIS_DATABASE}"]
        password = broker.get_connection_kwargs()["password"]
    assert password not in "".join(map(lab.log, ("supervisor", "web", "worker")))
