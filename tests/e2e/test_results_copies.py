"""The site of a job keeps a copy of its results, and serves that while the job's machine is off."""

import hashlib
import socket

import pytest

from dmsweb.client import Client
from tests.support.live.result_copies import IMAGE, TRAINING, list_copies, wait_for_copies
from tests.support.live.timers import COPY_TIMERS
from tests.support.require import require
from tests.support.rotation import rotate
from tests.support.services import wait_for
from tests.support.site import running_site

pytestmark = [pytest.mark.xdist_group("two_sites"), pytest.mark.timeout(600)]
SETTINGS = {
    "https": {"DMS_TLS": "self", "DMS_P2P": "off"},
    "libp2p": {"DMS_P2P": "on", "DMS_P2P_MDNS": "off", "DMS_ADVERTISE": "none"},
}


@pytest.fixture(scope="module", params=rotate(list(SETTINGS), 1, others=pytest.mark.soak))
def sites(request):
    """A site and its lender. With libp2p, the site announces only a port that takes no connection."""
    require("docker")
    environment = SETTINGS[request.param] | COPY_TIMERS
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        hidden = {"DMS_P2P_ANNOUNCE": f"/ip4/127.0.0.1/tcp/{closed.getsockname()[1]}"}
        with (
            running_site(environment | {"DMS_SITE_NAME": "lender"}) as lender,
            running_site(environment | hidden) as site,
        ):
            for member in (site, lender):
                member.cli("machines", "onboard")
            site.cli("join", lender.json("invite", "--pool")["Link"], "--yes")
            yield site, lender


def list_snapshots(site) -> list:
    return list(site.home.glob("work/volumes/*/.files/snapshots/*"))


def test_copy_serves_downloads_while_the_lender_is_off(sites, tmp_path):
    site, lender = sites
    lender_port = lender.document["port"]
    with Client(home=site.home) as client:
        job = client.run(IMAGE, ["sh", "-c", TRAINING], name="training", results="out", on="lender")
        try:
            wait_for_copies(site, 3)
            wait_for(lambda: len(list_copies(site)) == 2, what="the deletion of the older copies")
            assert [len(list(folder.glob("bundles/*"))) <= 2 for folder in list_snapshots(lender)] == [True]
            has_streams = site.environment["DMS_P2P"] == "off"
            assert ("WebSocket /ws/site/download/" in lender.log("web")) is has_streams
            lender.cli("down")

            with pytest.warns(UserWarning, match="lender is unreachable, so this is the site's copy"):
                (out,) = job.download(into=tmp_path)
            assert {file.name for file in out.iterdir()} == {"weights", "weights.md5", "epoch"}
            assert (
                hashlib.md5((out / "weights").read_bytes()).hexdigest() in (out / "weights.md5").read_text()
            )

            copied = site.cli("deployments", "cp", f"{job.id}:/", str(tmp_path / "all"))
            assert " s ago" in copied.stderr
            (epoch,) = (tmp_path / "all").glob("**/out/epoch")
            assert epoch.read_text() == (out / "epoch").read_text()
            assert not list((tmp_path / "all").glob("**/paths.json"))
        finally:
            lender.up("--port", str(lender_port))
            try:
                wait_for_copies(site, 1)
            finally:
                job.stop()
    wait_for(lambda: not list_snapshots(lender), what="the deletion of the lender's snapshots")
    assert not any("Traceback" in member.log("worker") for member in sites)
