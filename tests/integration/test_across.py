"""Ensembles over three real sites with an engine each: placed by every constraint, reached, lost, and taken down."""

import functools
import json
import socket
from pathlib import Path
from typing import Any

import pytest

from tests.support.leftovers import list_routers
from tests.support.multisite.deployments import (
    WEB,
    ask_site,
    deploy,
    fetch_url,
    get_held_resources,
    get_peer_id,
    get_placement,
    get_status,
    make_ensemble,
    plan_deployment,
    shut_down,
    write_ensemble,
)
from tests.support.services import wait_for
from tests.support.testbed import Bed
from workers.network.firewall import watchdog as watchdog


def listens(address: str, port: int) -> bool:
    """Say whether somebody takes connections there: Running says that the container was started."""
    with socket.socket() as link:
        link.settimeout(5)
        return link.connect_ex((address, port)) == 0


@pytest.mark.ci
@pytest.mark.usefixtures("public_ports")
def test_two_ensemble_nodes_run_on_two_other_sites_and_are_cleaned_up(idle: Bed, tmp_path: Path) -> None:
    one, two, three = idle.sites
    # A node opens its firewall only to sites that have answered it. Until then, work uses the private network.
    two.greet(three)
    three.greet(two)
    before = [get_held_resources(site) for site in idle.sites]
    large = WEB | {"resources": {"cpu": {"cores": 0.6}, "ram": {"size": "64MiB"}, "disk": {"size": "100MiB"}}}
    tree = {
        "version": "V1",
        "exclude_peers": [get_peer_id(one)],
        # Either node would fit on each of the two sites; both on none.
        "allocations": {"front": large, "back": large},
        "nodes": {
            "a": {"allocations": ["front"], "ports": [{"public": 0, "private": 80, "allocation": "front"}]},
            "b": {"allocations": ["back"], "ports": [{"public": 20080, "private": 80, "allocation": "back"}]},
        },
    }
    key = deploy(one, write_ensemble(tmp_path, tree))["id"]
    assert set(get_placement(one, key).values()) == {get_peer_id(two), get_peer_id(three)}
    rows = {row["name"]: row for row in json.loads(one.cli("show", key, "--json").stdout)["allocations"]}
    addresses = {get_peer_id(site): site.address for site in idle.sites}
    places = get_placement(one, key)
    pages = {}
    for node, name in (("a", "a.front"), ("b", "b.back")):
        port = rows[name]["ports"][0]["public"]
        wait_for(functools.partial(listens, addresses[places[node]], port), what="the page")
        pages[node] = fetch_url(f"http://{addresses[places[node]]}:{port}/")
    # Each is told where the other one is.
    assert f"DMS_BACK_HOST={addresses[places['b']]}\n" in pages["a"]
    assert "DMS_BACK_PORT_80=20080\n" in pages["a"]
    assert f"DMS_FRONT_HOST={addresses[places['a']]}\n" in pages["b"]
    for site in (two, three):
        (mine,) = ask_site(site, "/dms/node/allocations/list")["allocations"]
        assert (mine["deployment_id"], mine["status"]) == (key, "running")
        (committed, allocated), containers = get_held_resources(site)
        assert (allocated["cpu_cores"], allocated["ram_bytes"]) == (0.6, 64 << 20)
        assert (len(containers), len(list_routers(site))) == (2, 1)
    shut_down(one, key)
    wait_for(
        lambda: [get_held_resources(site) for site in idle.sites] == before,
        what="what was before",
        timeout_s=30,
    )


def test_plan_and_deploy_respect_locations_pins_and_prices(idle: Bed, tmp_path: Path) -> None:
    one, two, three = idle.sites
    for site, place in ((one, "NA/US"), (two, "EU/DE"), (three, "AS/CH")):
        site.cli("capability", "--location", place)
    peers = {site.name: get_peer_id(site) for site in idle.sites}
    try:
        asia = {"accept": [{"continent": "AS", "country": "CH"}]}
        europe = {"accept": [{"continent": "EU"}]}
        neither = {"reject": [{"continent": "NA"}, {"continent": "AS"}]}
        nodes = {
            "a": {"location": asia},
            "b": {"location": europe},
            "c": {"location": neither},
            "d": {"peer": peers["site3"]},
        }
        expected = {"a": peers["site3"], "b": peers["site2"], "c": peers["site2"], "d": peers["site3"]}
        file = write_ensemble(tmp_path, make_ensemble(**nodes))
        found = plan_deployment(one, file)
        assert {row["subject"]: row["peer_id"] for row in found["placements"]} == expected
        key = deploy(one, file)["id"]
        assert get_placement(one, key) == expected
        shut_down(one, key)
        nowhere = write_ensemble(
            tmp_path, make_ensemble(a={"location": {"accept": [{"continent": "AF", "country": "ZA"}]}})
        )
        refused = plan_deployment(one, nowhere)
        assert refused["placeable"] is False
        assert {line["peer"] for line in refused["reasons"] if line["check"] == "location"} == {
            "site1",
            "site2",
            "site3",
        }
        failed = deploy(one, nowhere, ok=False)
        assert failed["status"] == "Failed" and "places that the deployment accepts" in failed["reason"]
        for site, price in ((one, "0.90 EUR"), (two, "0.10 EUR"), (three, "0.50 EUR")):
            site.cli("capability", "--price", price)
        cheap = write_ensemble(tmp_path, make_ensemble(a={}) | {"weights": {"price": 100}})
        assert plan_deployment(one, cheap)["placements"][0]["peer_id"] == peers["site2"]
        key = deploy(one, cheap)["id"]
        assert get_placement(one, key) == {"a": peers["site2"]}
        shut_down(one, key)
    finally:
        for site in idle.sites:
            site.cli("capability", "--location", "", "--price", "")


def test_edge_constraints_use_measured_round_trips_and_bandwidths(idle: Bed, tmp_path: Path) -> None:
    one, two, three = idle.sites
    peers = {site.name: get_peer_id(site) for site in idle.sites}
    idle.cli("slow", "site1-site3", "150")
    idle.cli("slow", "site2-site3", "150")
    tree = make_ensemble(a={}, b={}) | {
        "spread": True,
        # A slow link takes 300 ms at least, and a quick one longer than usual on a busy machine.
        "edges": [{"edges": ["a", "b"], "rtt": 290}],
    }
    file = write_ensemble(tmp_path, tree)
    assert {row["peer_id"] for row in plan_deployment(one, file)["placements"]} == {
        peers["site1"],
        peers["site2"],
    }
    key = deploy(one, file)["id"]
    assert set(get_placement(one, key).values()) == {peers["site1"], peers["site2"]}
    shut_down(one, key)
    far = tree | {"exclude_peers": [peers["site2"]]}
    failed = deploy(one, write_ensemble(tmp_path, far), ok=False)
    assert "edge" in failed["reason"]

    # A mebibyte takes a round trip at least, so that no more than 28 Mbit/s are seen over a slow link.
    wide = {"edges": [{"edges": ["a", "b"], "bw": 30_000}]}
    placements = plan_deployment(one, write_ensemble(tmp_path, tree | wide))["placements"]
    assert {row["peer_id"] for row in placements} == {peers["site1"], peers["site2"]}
    refused = plan_deployment(one, write_ensemble(tmp_path, far | wide))
    assert refused["placeable"] is False
    assert any("kbit/s" in str(reason) for reason in refused["reasons"]), refused["reasons"]


@pytest.mark.usefixtures("public_ports")
def test_compose_build_context_is_sent_to_another_site_and_built_there(idle: Bed, tmp_path: Path) -> None:
    one, two, _ = idle.sites
    (tmp_path / "site").mkdir()
    page = "0123456789abcdef" * 100_000
    (tmp_path / "site" / "index.html").write_text(page)
    (tmp_path / "app").mkdir()
    (tmp_path / "app" / "Dockerfile").write_text("FROM dms.local/base:1\nRUN echo made here\n")
    compose = tmp_path / "compose.yaml"
    compose.write_text(
        "services: {web: {build: ./app, command: httpd -f -p 80 -h /www, ports: ['20081:80'], "
        "volumes: ['./site:/www:ro']}}"
    )
    # The same files as an ensemble that only the second site may run.
    answer = deploy(one, str(compose))
    shown = json.loads(one.cli("show", answer["id"], "--json").stdout)
    shut_down(one, answer["id"])
    (execution,) = (row["execution"] for row in shown["ensemble"]["V1"]["allocations"].values())
    web = {**WEB, "execution": {"type": "docker", **execution["params"], "build": "app"}}
    port = {"public": 20082, "private": 80, "allocation": "web"}
    tree = {
        "version": "V1",
        "allocations": {"web": web},
        "nodes": {"a": {"allocations": ["web"], "ports": [port], "peer": get_peer_id(two)}},
    }
    key = deploy(one, write_ensemble(tmp_path, tree))["id"]
    wait_for(functools.partial(listens, two.address, 20082), what="the page")
    assert fetch_url(f"http://{two.address}:20082/index.html") == page
    assert "\nmade here\n" in one.cli("logs", key).stdout
    shut_down(one, key)


def test_ended_remote_allocation_restarts_on_the_same_site(idle: Bed, tmp_path: Path) -> None:
    one, two, _ = idle.sites
    there = {"peer": get_peer_id(two)}
    key = deploy(
        one, write_ensemble(tmp_path, make_ensemble(a=there, b=there, c={"peer": get_peer_id(one)}))
    )["id"]
    one.cli("stop", key, "a-a")

    def row(name: str) -> dict[str, Any]:
        found = ask_site(one, "/dms/node/deployment/info", ID=key, AllocationNames=[name])["Allocations"]
        return dict(found[0])

    wait_for(lambda: row("a-a")["status"] == "terminated", what="the end of one", timeout_s=120)
    one.cli("start", key)
    wait_for(lambda: row("a-a")["status"] == "running", what="its second start", timeout_s=120)
    assert row("a-a")["attempt"] == 2
    shut_down(one, key)
    # The other site has released its part, which is placed again; the own one starts where it was.
    one.cli("start", key, "--wait")
    assert get_status(one, key) == "Running"
    assert (get_placement(one, key)["a"], row("a-a")["attempt"]) == (get_peer_id(two), 3)
    assert (row("c-a")["status"], row("c-a")["attempt"]) == ("running", 2)
    shut_down(one, key)
