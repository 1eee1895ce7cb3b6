"""A stopped service starts again as it was, by the command line."""

import pytest

from tests.support.live import operations
from tests.support.require import require
from tests.support.services import wait_for
from tests.support.site import Site


@pytest.mark.ci
def test_a_stopped_service_starts_again_with_its_volume_and_port(site: Site) -> None:
    require("docker")
    tree = operations.make_ensemble(
        "echo . >> /d/starts; echo start $(wc -l < /d/starts); sleep 600",
        volume=[{"type": "local", "src": "started-again", "mount_destination": "/d"}],
        ports=[{"public": 0, "private": 80}],
    )
    key = operations.deploy(site, tree, Name="again")
    operations.wait_for_status(site, key, "Running")
    before = operations.get_only_allocation(site, key)
    site.cli("stop", "again", "--wait")
    assert operations.get_deployment_info(site, key)["Outcome"] == "stopped"

    site.cli("start", "again", "--wait", timeout_s=120)
    after = operations.get_only_allocation(site, key)
    assert (after["id"], after["ports"], after["attempt"]) == (before["id"], before["ports"], 2)
    wait_for(lambda: "start 2" in site.cli("logs", "again").stdout, timeout_s=60, what="the second start")
    assert "start 1" in site.cli("logs", "again", "--attempt", "1").stdout
    assert "nothing of it has ended" in site.cli("start", "again").stdout
    operations.shut_down(site, key)
