"""A site with default settings starts its libp2p host for a lender that has no other address, and runs work there."""

import json
import random
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.live.operations import IMAGE
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site, running_site

LENDER_SETTINGS = {"DMS_P2P": "on", "DMS_P2P_MDNS": "off", "DMS_ADVERTISE": "none", "DMS_SITE_NAME": "lender"}
CONTENT = random.Random(5).randbytes(2 << 20)


def is_host_up(site: Site) -> bool:
    return bool(site.ask("/dms/node/peers/self")["Network"]["state"] == "up")


def has_network_worker(site: Site) -> bool:
    return "network" in {process["name"] for process in site.processes}


@pytest.fixture(scope="module")
def sites():
    """A site and its lender. The site has no libp2p host before it joins."""
    require("docker")
    with (
        running_site(LENDER_SETTINGS, start=False, migrated=True) as lender,
        running_site({"DMS_P2P": "", "DMS_P2P_MDNS": "off"}, start=False, migrated=True) as site,
    ):
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(Site.up, (site, lender)))
        lender.cli("machines", "onboard")
        wait_for(lambda: is_host_up(lender), timeout_s=90, what="the libp2p host")
        assert not has_network_worker(site)
        site.cli("join", lender.json("invite", "--pool")["Link"], "--yes")
        yield site, lender


def test_job_runs_and_its_results_travel_in_messages(sites, tmp_path):
    site, _ = sites
    (project := tmp_path / "project").mkdir()
    (project / "input").write_bytes(CONTENT)
    files = ("--upload", str(project), "--results", f"out:{tmp_path / 'out'}")
    site.cli("run", "--yes", "--on", "lender", *files, IMAGE, "--", "sh", "-c", "tail -c +2 input >out")

    assert (tmp_path / "out").read_bytes() == CONTENT[1:]
    logs = "".join(
        log.read_text(errors="replace") for member in sites for log in member.home.glob("log/*.log")
    )
    assert "travel in messages" in logs
    assert "Traceback" not in logs


def test_connect_takes_addresses_and_ids_and_names_the_step_that_fails(sites):
    site, lender = sites
    addresses = lender.json("peers", "self")["listen_addr"].split(",")
    for place in (addresses[0], lender.document["did"], lender.document["peer_id"]):
        assert site.json("peers", "connect", place)["Status"] == "CONNECTED", place
    nobody = "12D3KooWAzqCiyCDzeYSWdHTxnW5r81UoLrmcaci6BTFnDCcxRzi"
    for place, step in (
        (f"/ip4/127.0.0.1/tcp/1/p2p/{nobody}", "connect"),
        (f"/ip4/127.0.0.1/tcp/1/p2p/{lender.document['peer_id']}x", "address"),
        (f"/p2p/{nobody}", "resolve"),
        (addresses[0].partition("/p2p/")[0] + f"/p2p/{nobody}", "tls"),
    ):
        done = site.cli("peers", "connect", place, "--json", check=False)
        assert (done.returncode, json.loads(done.stdout)["Step"]) == (1, step), (place, done.stdout)
