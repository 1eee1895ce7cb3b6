"""Anybody can connect to an endpoint. Without an invitation, that gives no access and does not disturb the pool."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from dmsweb.testbed.shell import build_netns_prefix
from node.peers.rules.invitations import InvitationLink
from tests.support.connections import list_tracebacks, pool_sites, wait_for_connection
from tests.support.iroh_stranger import CROWD_SIZE
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite, create_testbed

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(scope="module")
def bed() -> Iterator[Bed]:
    with create_testbed("--homes", "public,nat,nat") as running:
        lender, laptop, _ = running.sites
        lender.cli("machines", "onboard")
        pool_sites(lender, laptop)
        yield running


def build_stranger_command(target: BedSite, *arguments: str) -> list[str]:
    endpoint = InvitationLink.parse(target.json("machines", "invite", "--pool")["Link"]).endpoint
    return [sys.executable, "-m", "tests.support.iroh_stranger", str(endpoint), *arguments]


def test_stranger_reaches_no_page_and_no_rest_route(bed: Bed) -> None:
    lender, _, stranger = bed.sites
    paths = ["/", "/login/", "/admin/", "/static/dms/app.js", "/api/v1/deployments/", "/api/v1/actor/handle"]

    output = stranger.within(*build_stranger_command(lender, "get", *paths))

    assert output.splitlines() == ["HTTP/1.1 404 Not Found"] * len(paths)


def test_pooled_site_works_while_strangers_crowd_the_endpoint(bed: Bed, tmp_path: Path) -> None:
    lender, laptop, stranger = bed.sites
    command = [*build_netns_prefix(stranger.netns), *build_stranger_command(lender, "crowd")]
    log = tmp_path / "crowd.log"
    with log.open("w") as output, subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output) as crowd:
        wait_for(lambda: log.read_text().count("connected") > CROWD_SIZE, what="the crowd")

        # After a restart, the laptop needs a new connection beside those of the strangers.
        laptop.cli("site", "down")
        laptop.up()
        wait_for_connection(laptop, lender)
        assert laptop.cli("run", "dms.local/base:1", "echo", "served").stdout == "served\n"
        assert crowd.poll() is None

    assert list_tracebacks(lender) == []
