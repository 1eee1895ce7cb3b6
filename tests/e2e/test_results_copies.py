"""The site of a job keeps a copy of its results, and serves that while the job's machine is off."""

from __future__ import annotations

import hashlib
import socket

import pytest

from dmsweb.client import Client
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import running_site

pytestmark = [pytest.mark.xdist_group("two_sites"), pytest.mark.timeout(600)]
IMAGE = "dms.local/base:1"
COPY_TIMERS = {"DMS_RESULTS_COPY_S": "2", "DMS_RESULTS_SETTLE_S": "0.5", "DMS_DISK_CHECK_S": "1"}
SETTINGS = {
    "https": {"DMS_TLS": "self", "DMS_P2P": "off"},
    "libp2p": {"DMS_P2P": "on", "DMS_P2P_MDNS": "off", "DMS_ADVERTISE": "none"},
}
# It replaces its checkpoint atomically, and keeps writing a file that is never complete.
TRAINING = """
mkdir out; head -c 3000000 /dev/urandom >out/weights; md5sum <out/weights >out/weights.md5
exec 3>out/unfinished; i=0
while :; do i=$((i+1)); echo $i >next; mv next out/epoch; head -c 10 /dev/zero >&3; sleep 0.1; done
"""


@pytest.fixture(scope="module", params=SETTINGS)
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


def list_copies(site) -> set[str]:
    return {marker.parent.name for marker in site.home.glob("work/volumes/*/.files/bundles/*/transient")}


def wait_for_copies(site, count: int) -> None:
    """Wait for so many new copies."""
    earlier, seen = list_copies(site), set()
    # A bundle is marked just before its row is written, so only the next one proves that it has become a copy.
    wait_for(
        lambda: seen.update(list_copies(site) - earlier) or len(seen) > count, what="copies", timeout_s=90
    )


def test_copy_serves_downloads_while_the_lender_is_off(sites, tmp_path):
    site, lender = sites
    lender_port = lender.document["port"]
    with Client(home=site.home) as client:
        job = client.run(IMAGE, ["sh", "-c", TRAINING], name="training", results="out", on="lender")
        try:
            wait_for_copies(site, 3)
            wait_for(lambda: len(list_copies(site)) == 2, what="the deletion of the older copies")
            assert [len(list(folder.glob("bundles/*"))) <= 2 for folder in list_snapshots(lender)] == [True]
            assert "WebSocket /ws/site/download/" in lender.log("web")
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
