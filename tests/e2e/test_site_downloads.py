"""Uploads, results and datasets travel between two real sites as streams."""

import hashlib
import random
import re
import socket

import pytest

from tests.support.require import require
from tests.support.site import running_site

pytestmark = [pytest.mark.xdist_group("two_sites"), pytest.mark.timeout(600)]
IMAGE = "dms.local/base:1"
CONTENT = random.Random(5).randbytes(6 << 20)
SETTINGS = {
    "https": {"DMS_TLS": "self", "DMS_P2P": "off"},
    "libp2p": {"DMS_P2P": "on", "DMS_P2P_MDNS": "off", "DMS_ADVERTISE": "none"},
}


@pytest.fixture(scope="module", params=SETTINGS)
def sites(request):
    """A site and its lender. With libp2p, the site announces only a port that takes no connection."""
    require("docker")
    environment = SETTINGS[request.param]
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


def read_logs(site) -> str:
    return "".join(log.read_text(errors="replace") for log in (site.home / "log").glob("*.log"))


def count_downloads(sites) -> list[int]:
    """Count the downloads at each site. They are streams, except over libp2p, which has only signed messages."""
    used, unused = "WebSocket /ws/site/download/", "travel in messages"
    if sites[0].environment["DMS_P2P"] == "on":
        used, unused = unused, used
    logs = [read_logs(site) for site in sites]
    for log in logs:
        assert not (problem := re.search(rf"(.*\n)?.*({unused}|Traceback)(.*\n){{0,60}}", log)), problem[0]
    return [log.count(used) for log in logs]


def test_files_travel_and_a_published_volume_does_not_travel_back(sites, tmp_path):
    site, _ = sites
    (project := tmp_path / "project").mkdir()
    (project / "input").write_bytes(CONTENT)

    def run(script, *options):
        return site.cli("run", "--yes", "--on", "lender", *options, IMAGE, "--", "sh", "-c", script).stdout

    files = ("--upload", str(project), "--results", f"out:{tmp_path / 'out'}", "-v", "made:/made")
    run("tail -c +2 input | tee out >/made/model", *files)
    assert (tmp_path / "out").read_bytes() == CONTENT[1:]
    assert count_downloads(sites) == [1, 1]

    publish = ("volumes", "publish", "made", "--lent-machines", "--wait")
    if site.environment["DMS_P2P"] == "on":  # reading a lender's volume needs a stream
        assert "machines connection anywhere" in site.cli(*publish, check=False).stderr
        return
    site.cli(*publish)
    assert hashlib.md5(CONTENT[1:]).hexdigest() in run("md5sum /data/model", "--dataset", "made:/data")
    assert count_downloads(sites) == [1, 1]
