"""A deployment that runs on one real site spreads to a second one and shrinks again. Its container stays the same."""

from contextlib import closing
from pathlib import Path
from typing import Any

import docker
import pytest

from tests.support import guest
from tests.support.multisite.deployments import WEB, get_peer_id, shut_down, write_ensemble
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite

pytestmark = pytest.mark.timeout(600)
PAGE = "mkdir /tmp/w; hostname > /tmp/w/index.html; exec httpd -f -p 8080 -h /tmp/w"
SERVER = WEB | {"execution": {"type": "docker", "image": "dms.local/base:1", "cmd": ["sh", "-c", PAGE]}}
# It serves its page only if its first and only request to `web` is answered.
DEPENDENT_SERVER = WEB | {
    "execution": SERVER["execution"]
    | {"cmd": ["sh", "-c", f"timeout 20 wget -qO /dev/null http://web.internal:8080/ || exit; {PAGE}"]},
    "wait_for": {"web": "started"},
}


def apply(site: BedSite, folder: Path, **placed: tuple[BedSite, dict[str, Any]]) -> str:
    tree = {
        "version": "V1",
        "allocations": {name: spec for name, (_, spec) in placed.items()},
        "nodes": {
            f"n-{name}": {"allocations": [name], "peer": get_peer_id(at)} for name, (at, _) in placed.items()
        },
    }
    site.json("apply", "-f", write_ensemble(folder, tree), "--name", "grows", "--wait", timeout_s=240)
    return str(site.json("show", "grows")["id"])


def containers(site: BedSite, label: str) -> list[str]:
    with closing(docker.APIClient(site.docker)) as engine:
        return [one["Id"] for one in engine.containers(filters={"label": label})]


def page(site: BedSite, asker: str, url: str) -> str:
    fetch = ("timeout", "5", "wget", "-qO-", url)
    return site.cli("exec", "-T", "grows", asker, "--", *fetch, check=False).stdout.strip()


@pytest.fixture
def sites(idle: Bed) -> tuple[BedSite, BedSite]:
    for program in ("nft", "wg", "wireguard_go", "dnsmasq"):
        require(program)
    return idle.sites[0], idle.sites[1]


def test_a_deployment_spreads_and_shrinks_without_new_containers(
    sites: tuple[BedSite, BedSite], tmp_path: Path
) -> None:
    one, two = sites
    apply(one, tmp_path, web=(one, SERVER))
    first = containers(one, "dms.allocation")
    assert containers(one, "dms.executor=router") == []

    apply(one, tmp_path, web=(one, SERVER), db=(two, DEPENDENT_SERVER))
    wait_for(lambda: page(one, "web", "http://db:8080/") == "db", what="the page of db")
    assert page(one, "db", "http://web.internal:8080/") == "web"

    key = apply(one, tmp_path, web=(one, SERVER))
    wait_for(lambda: not any(containers(site, "dms.executor=router") for site in sites), what="no router")
    assert page(one, "web", "http://web:8080/") == "web"
    assert containers(one, "dms.allocation") == first
    shut_down(one, key)


def test_a_virtual_machine_and_a_container_on_two_sites_find_each_other(
    sites: tuple[BedSite, BedSite], tmp_path: Path
) -> None:
    require("qemu")
    one, two = sites
    guest.write_guest_files(tmp_path)
    machine = {
        "type": "service",
        "executor": "vm",
        "resources": {"cpu": {"cores": 0.5}, "ram": {"size": "300MiB"}, "disk": {"size": "100MiB"}},
        "execution": {"type": "vm", "kernel_image": "${folder:vmlinuz}", "initrd": "${folder:initrd}"},
    }
    key = apply(one, tmp_path, web=(one, SERVER), box=(two, machine))
    wait_for(
        lambda: page(one, "web", "http://box/") == "hello from the guest", what="the guest", timeout_s=180
    )
    wait_for(lambda: page(one, "box", "http://web:8080/") == "web", what="the page of web")
    shut_down(one, key)
