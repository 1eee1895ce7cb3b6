"""Ensembles over three real sites with an engine each: placed, reached, and taken down."""

import functools
import json
import socket
from pathlib import Path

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

# Rank 0 ends at the second request, which tells it that its answer to the first has arrived.
# Rank 1 first waits for the IPv4 address. Before the name exists, a question for the IPv6 address would go to the
# test-bed's name server, which never answers, and dnsmasq would let all later ones wait for that answer.
GROUP_SCRIPT = """
if [ $DMS_RANK = 0 ]; then
    mkdir /tmp/www; echo "rank 0 of $DMS_GROUP_SIZE: $DMS_GROUP_HOSTS" >/tmp/www/index.html
    mkfifo /tmp/requests
    httpd -f -v -p 8000 -h /tmp/www 2>/tmp/requests &
    head -n 2 /tmp/requests; kill $!
else
    until timeout 1 nslookup -type=a $DMS_GROUP_FIRST. >/dev/null 2>&1; do sleep 0.5; done
    ask() { timeout 5 wget -qO- http://$DMS_GROUP_FIRST:8000/; }
    for try in $(seq 60); do answer=$(ask) && break; sleep 0.5; done
    echo "rank $DMS_RANK has reached $answer"
    ask >/dev/null || true
fi
"""


def listens(address: str, port: int) -> bool:
    """Say whether somebody takes connections there: Running says that the container was started."""
    with socket.socket() as link:
        link.settimeout(5)
        return link.connect_ex((address, port)) == 0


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


def test_replicas_of_a_group_run_on_two_machines_and_reach_rank_0(idle: Bed, tmp_path: Path) -> None:
    one = idle.sites[0]
    execution = {"type": "docker", "image": "dms.local/base:1", "cmd": ["sh", "-c", GROUP_SCRIPT]}
    train = WEB | {"type": "task", "execution": execution, "replicas": 2, "spread": True, "group": True}
    tree = {"version": "V1", "allocations": {"train": train}, "nodes": {"n": {"allocations": ["train"]}}}

    key = deploy(one, write_ensemble(tmp_path, tree))["id"]

    wait_for(lambda: get_status(one, key) == "Completed", what="the end of both replicas", timeout_s=60)
    assert "rank 1 has reached rank 0 of 2: train-1,train-2" in one.cli("logs", key, "train-2").stdout
    assert len(set(get_placement(one, key).values())) == 2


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
    far = tree | {"exclude_peers": [peers["site2"]]}

    # A mebibyte takes a round trip at least, so that no more than 28 Mbit/s are seen over a slow link.
    wide = {"edges": [{"edges": ["a", "b"], "bw": 30_000}]}
    refused = plan_deployment(one, write_ensemble(tmp_path, far | wide))
    assert refused["placeable"] is False
    assert any("kbit/s" in str(reason) for reason in refused["reasons"]), refused["reasons"]


@pytest.mark.usefixtures("public_ports")
def test_build_context_is_sent_to_another_site_and_built_there(idle: Bed, tmp_path: Path) -> None:
    one, two, _ = idle.sites
    (tmp_path / "site").mkdir()
    page = "0123456789abcdef" * 100_000
    (tmp_path / "site" / "index.html").write_text(page)
    (tmp_path / "app").mkdir()
    (tmp_path / "app" / "Dockerfile").write_text("FROM dms.local/base:1\nRUN echo made here\n")
    execution = {
        "type": "docker",
        "build": "app",
        "cmd": ["httpd", "-f", "-p", "80", "-h", "/www"],
        "files": [{"path": "/www", "bundle": "${folder:site}"}],
    }
    web = WEB | {"execution": execution}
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
