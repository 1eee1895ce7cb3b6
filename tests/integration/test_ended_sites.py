"""Three sites that know each other: one ends another, which the third goes on to know, and invites it again later."""

import re
from pathlib import Path

from tests.support.multisite.deployments import (
    deploy,
    get_peer_id,
    get_status,
    make_ensemble,
    plan_deployment,
    write_ensemble,
)
from tests.support.multisite.ended_sites import check_capability, check_end_and_new_invitation, join_sites
from tests.support.services import wait_for
from tests.support.testbed import Bed


def test_removed_site_stays_out_although_a_third_site_knows_both(idle: Bed, tmp_path: Path) -> None:
    one, two, three = idle.sites
    check_end_and_new_invitation(one, three, two, tmp_path)


def test_revocation_reports_the_access_that_remains_to_running_work(idle: Bed, tmp_path: Path) -> None:
    one, two, _ = idle.sites
    pinned = write_ensemble(tmp_path, make_ensemble(a={"peer": get_peer_id(one)}))
    job = deploy(two, pinned)["id"]
    try:
        for token in one.json("cap", "list")["items"]:
            if token["subject"] == two.did and "/dms/deployment" in token["capabilities"]:
                said = one.cli("cap", "revoke", str(token["id"])).stdout
        assert check_capability(one, two, "/dms/deployment/part") == 1
        assert not plan_deployment(two, pinned)["placeable"]
        assert "keeps its access to it" in said
        (command,) = set(re.findall(r"to close: \./dms (.*)", said))
        assert get_status(one, job) == "Running"
        one.cli(*command.split())
        wait_for(lambda: get_status(one, job) == "Failed", what="the end of its job", timeout_s=60)
        wait_for(lambda: get_status(two, job) == "Failed", what="that its orchestrator knows", timeout_s=120)
    finally:
        join_sites(one, two)
