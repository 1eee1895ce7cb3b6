"""The owner's rules and an ensemble's wish, on two real sites with local networks that lead nowhere."""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

import httpx
import pytest

from tests.support.live.forwarding import forward_port
from tests.support.multisite.deployments import WEB, deploy, get_peer_id, shut_down, write_ensemble
from tests.support.namespaces import Namespace
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed

pytestmark = pytest.mark.timeout(900)
# In the range of public ports, so that only its address keeps a guest's variable from opening it.
PORT = 20099
ROUTER = "192.168.102.1"
PRINTER, INTERNET = f"{ROUTER}:{PORT}", f"198.51.100.1:{PORT}"
STATUS = "/dms/firewall/status"
# Another firewall of the machine, which keeps it from the listener of the proof.
IN_THE_WAY = """table inet other { chain input {
type filter hook input priority 0; iif lo ip daddr != 127.0.0.0/8 tcp dport 61000-65535 reject with tcp reset
}
}
"""


@contextmanager
def two_sites() -> Iterator[Bed]:
    with (
        mock.patch.dict(os.environ, DMS_FIREWALL_RETRY_S="10"),
        create_testbed("--nodes", "2", "--lans") as found,
        Namespace(f"{found.sites[1].netns}-lan").serving("printer", PORT),
        Namespace(found.plan.hub).serving("internet", PORT),
    ):
        found.sites[1].cli("machines", "allow", "public_ports")
        yield found


@pytest.fixture(scope="module")
def bed() -> Iterator[Bed]:
    with two_sites() as found:
        yield found


def on(*places: tuple[str, BedSite], variables: tuple[str, ...] = (), **root: Any) -> dict[str, Any]:
    """Return an ensemble with a web server and its public port on each of these sites."""
    web = WEB | {"execution": WEB["execution"] | {"environment": list(variables)}}
    nodes = {
        f"at-{name}": {
            "allocations": [name],
            "peer": get_peer_id(site),
            "ports": [{"public": 0, "private": 80, "allocation": name}],
        }
        for name, site in places
    }
    return {"version": "V1", "allocations": {name: web for name, _ in places}, "nodes": nodes, **root}


def reaches(site: BedSite, key: str, target: str, allocation: str = "web") -> bool:
    """Say whether a container gets a page from an address, which may name its variables."""
    script = f"timeout 3 wget -q -O /dev/null http://{target}/ && echo yes || echo no"
    done = site.cli("exec", key, allocation, "--", "sh", "-c", script, check=False)
    assert done.returncode == 0, done.stderr + site.cli("show", key).stdout
    return {"yes": True, "no": False}[done.stdout.split()[-1]]


def becomes(site: BedSite, key: str, wanted: dict[str, bool], allocation: str = "web") -> None:
    def seen() -> bool:
        return {target: reaches(site, key, target, allocation) for target in wanted} == wanted

    wait_for(seen, timeout_s=60, what=str(wanted))


def doctor(site: BedSite) -> str:
    checks = json.loads(site.cli("doctor", "--json", check=False).stdout)["checks"]
    return next(str(one["detail"]) for one in checks if one["name"] == "firewall")


def firewall_becomes(site: BedSite, **wanted: Any) -> None:
    wait_for(lambda: wanted.items() <= site.ask(STATUS).items(), timeout_s=120, what=str(wanted))


def test_a_guest_reaches_its_own_published_ports_and_not_those_of_others(bed: Bed, tmp_path: Path) -> None:
    guest, host = bed.sites
    other = deploy(host, write_ensemble(tmp_path, on(("web", host), metadata={"name": "other"})))
    port = host.json("show", other["id"])["allocations"][0]["ports"][0]["public"]
    theirs = f"{host.address}:{port}"
    forged = (f"DMS_OTHER_HOST={host.address}", f"DMS_OTHER_PORT_80={port}")
    forged += (f"DMS_NAS_HOST={ROUTER}", f"DMS_NAS_PORT_80={PORT}")
    key = deploy(guest, write_ensemble(tmp_path, on(("web", host), ("db", guest), variables=forged)))["id"]
    becomes(host, other["id"], {theirs: True, PRINTER: True})
    becomes(guest, key, {"$DMS_DB_HOST:$DMS_DB_PORT_80": True, "$DMS_WEB_HOST:$DMS_WEB_PORT_80": True})
    assert [reaches(guest, key, theirs), reaches(guest, key, PRINTER)] == [False, False]
    shut_down(guest, key)
    shut_down(host, other["id"])


def test_port_of_a_guest_is_closed_to_the_lan_and_open_to_its_deployment(bed: Bed, tmp_path: Path) -> None:
    guest, host = bed.sites
    host.cli("machines", "allow", "public_ports", "--withdraw")
    try:
        key = deploy(guest, write_ensemble(tmp_path, on(("web", host), ("db", guest))))["id"]
        for allocation in ("web", "db"):
            becomes(guest, key, {"$DMS_WEB_HOST:$DMS_WEB_PORT_80": True}, allocation)
        ports = {port["Service"]: port for port in host.json("lending")["Ports"]}
        assert {service: port["Open"] for service, port in ports.items()} == {"web": False, "": True}
        assert not reaches(guest, key, f"{host.address}:{ports['web']['Port']}", "db")
        token = guest.json("deployments", "service-token", "new", key, "web", "80")["Token"]
        assert httpx.get(guest.url, headers={"X-DMS-Token": token}, trust_env=False, timeout=60).is_success
        with forward_port(guest, key, "web", "0:80") as (port, _):
            assert httpx.get(f"http://127.0.0.1:{port}/", trust_env=False, timeout=60).is_success
        assert "machines allow public_ports" in guest.cli("get", "events", key, "-o", "wide").stdout
        shut_down(guest, key)
    finally:
        host.cli("machines", "allow", "public_ports")


def test_variables_of_a_closed_port_point_to_the_private_network(bed: Bed, tmp_path: Path) -> None:
    guest, host = bed.sites
    ensemble = on(("web", host), ("db", guest))
    ensemble["nodes"]["at-db"]["ports"][0]["public"] = 8099
    key = deploy(guest, write_ensemble(tmp_path, ensemble))["id"]
    becomes(guest, key, {"$DMS_DB_HOST:$DMS_DB_PORT_80": True, f"{guest.address}:8099": False})
    shut_down(guest, key)


def test_update_of_an_own_deployment_closes_and_reopens_egress(bed: Bed, tmp_path: Path) -> None:
    host, named = bed.sites[1], {"name": "closing"}
    key = deploy(host, write_ensemble(tmp_path, on(("web", host), metadata=named)))["id"]
    assert reaches(host, key, INTERNET)
    host.cli(
        "apply",
        "-f",
        write_ensemble(tmp_path, on(("web", host), metadata=named, egress="none")),
        "--wait",
        "--yes",
    )
    assert [reaches(host, key, INTERNET), reaches(host, key, PRINTER)] == [False, False]
    host.cli("apply", "-f", write_ensemble(tmp_path, on(("web", host), metadata=named)), "--wait", "--yes")
    becomes(host, key, {INTERNET: True, PRINTER: True})
    shut_down(host, key)


def test_node_with_failed_verification_declines_guests_until_its_owner_accepts_the_risk(
    bed: Bed, tmp_path: Path
) -> None:
    guest, host = bed.sites
    machine, file = Namespace(host.netns), write_ensemble(tmp_path, on(("web", host)))
    machine.run("nft", "-f", "-", stdin=IN_THE_WAY)
    bed.cli("kill", host.name)
    bed.cli("start", host.name)
    firewall_becomes(host, State="fails")
    assert "could not connect to the test's listener" in doctor(host)
    assert "firewall of this machine does not hold" in str(deploy(guest, file, ok=False))
    host.cli("firewall", "accept", "--guests-reach-everything")
    key = deploy(guest, file)["id"]
    assert reaches(guest, key, PRINTER)
    machine.run("nft", "delete", "table", "inet", "other")
    firewall_becomes(host, State="holds")
    becomes(guest, key, {INTERNET: True, PRINTER: False})
