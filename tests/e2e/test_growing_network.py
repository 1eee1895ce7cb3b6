"""A deployment begins on one site, spreads to a second one, stops, starts and shrinks again.

Both sites are behind a NAT that allows no direct way, so the orchestrator has to relay. The tests run in order.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Any

import docker
import pytest
import yaml

from tests.support.multisite.deployments import get_peer_id
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed
from workers.executors.base import EXECUTOR, LABEL

pytestmark = pytest.mark.timeout(900)
WAIT_S = 240
NAME = "growing"
SERVES = "exec httpd -f -p 80 -h /tmp"
# The page of `web` is what its one request to `db` has brought. Without an answer it fails for good.
COMMANDS = {
    "db": f"echo rows > /tmp/index.html; {SERVES}",
    "web": f"timeout 20 wget -qO /tmp/index.html http://db.internal/ && {SERVES}",
}
CHECK = {"test": ["CMD", "wget", "-qO-", "http://127.0.0.1/"], "start_period": "2m", "start_interval": "1s"}


@dataclass
class Project:
    bed: Bed
    file: Path

    def cli(self, *args: str) -> str:
        home = self.bed.sites[0]
        done = home.cli(*args, check=False, timeout_s=WAIT_S)
        assert done.returncode == 0, f"{done.stdout}{done.stderr}{home.cli('get', 'events', NAME).stdout}"
        return done.stdout

    def apply(self, **places: BedSite) -> None:
        services: dict[str, Any] = {
            name: {
                "image": "dms.local/base:1",
                "command": ["sh", "-c", COMMANDS[name]],
                "init": True,
                "mem_limit": "64m",
                "healthcheck": CHECK,
                "x-dms": {"node": f"at-{name}", "peer": get_peer_id(site)},
            }
            for name, site in places.items()
        }
        if "web" in services:
            services["web"]["depends_on"] = {"db": {"condition": "service_healthy"}}
        self.file.write_text(yaml.safe_dump({"name": NAME, "services": services}))
        self.cli("apply", "-f", str(self.file), "--wait")

    def fetched(self, service: str, host: str) -> str:
        return self.cli(
            "exec", NAME, service, "--", "timeout", "20", "wget", "-qO-", f"http://{host}/"
        ).strip()

    def routers(self) -> list[int]:
        return [len(containers(site, f"{EXECUTOR}=router")) for site in self.bed.sites]

    def subnet(self) -> dict[str, Any]:
        home = self.bed.sites[0]
        key = home.json("show", NAME)["id"]
        return dict(home.ask("/dms/node/deployment/manifest", ID=key)["Manifest"]["subnet"])


def containers(site: BedSite, label: str) -> set[str]:
    with closing(docker.APIClient(site.docker)) as engine:
        return {one["Id"] for one in engine.containers(filters={"label": label})}


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Project]:
    for program in ("nft", "wg", "wireguard_go", "dnsmasq"):
        require(program)
    with create_testbed("--nodes", "3", "--nat", "site2=symmetric", "--nat", "site3=symmetric") as bed:
        yield Project(bed, tmp_path_factory.mktemp(NAME) / "compose.yaml")


def test_spreading_later_recreates_no_container_and_the_first_request_succeeds(project: Project) -> None:
    _, second, third = project.bed.sites
    project.apply(db=second)
    before, alone = containers(second, f"{LABEL}.allocation"), project.subnet()
    assert project.routers() == [0, 0, 0]
    assert IPv4Address(alone["dns_records"]["db.internal"]) in IPv4Network(alone["cidr"])

    project.apply(db=second, web=third)
    assert project.fetched("db", "web") == "rows"
    assert project.routers() == [1, 1, 1]
    assert containers(second, f"{LABEL}.allocation") == before
    spread = project.subnet()
    assert (
        spread["cidr"] == alone["cidr"] and spread["routing_table"].items() > alone["routing_table"].items()
    )
    assert spread["routing_table"][spread["dns_records"]["web.internal"]] == get_peer_id(third)


def test_first_request_after_a_stop_and_start_succeeds(project: Project) -> None:
    before = project.subnet()["cidr"]
    project.cli("stop", NAME)
    wait_for(lambda: project.routers() == [0, 0, 0], what="the end of the routers", timeout_s=WAIT_S)
    project.cli("start", NAME, "--wait")
    assert (project.fetched("db", "web"), project.subnet()["cidr"]) == ("rows", before)


def test_deployment_shrunk_to_one_machine_needs_no_router(project: Project) -> None:
    project.apply(db=project.bed.sites[1])
    wait_for(lambda: project.routers() == [0, 0, 0], what="the end of the routers", timeout_s=WAIT_S)
    assert project.fetched("db", "db.internal") == "rows"
