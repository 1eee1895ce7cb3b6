"""Three sites that know each other: one ends another, which the third goes on to know, and invites it again later."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

from tests.integration.test_across import (
    ask_site,
    deploy,
    get_peer_id,
    get_placement,
    get_status,
    make_ensemble,
    plan_deployment,
    shut_down,
    write_ensemble,
)
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite

WORK = ("--can", "/public", "--can", "/dms/deployment", "--want", "/public", "--want", "/dms/deployment")


def join_sites(host: BedSite, guest: BedSite) -> None:
    """Let two sites agree on what those of a test-bed do."""
    guest.cli("join", str(host.json("invite", *WORK)["Link"]), "--yes")


def list_known_dids(site: BedSite) -> set[str]:
    return {peer["did"] for peer in site.json("peers", "list")["Peers"]}


def get_refusal(there: BedSite, site: BedSite, path: str = "/public/hello") -> str:
    """Return what a site says to another one that calls it."""
    done = there.cli("actor", "cmd", path, "--dest", site.did, check=False)
    return "" if done.returncode == 0 else done.stderr


def check_capability(site: BedSite, who: BedSite, path: str) -> int:
    return site.cli("cap", "check", "--who", who.did, "--can", path, check=False).returncode


def list_placement_refusals(site: BedSite, file: str) -> str:
    """Return why nobody takes an ensemble."""
    found = plan_deployment(site, file)
    assert not found["placeable"]
    return json.dumps(found["reasons"])


def check_end_and_new_invitation(site: BedSite, gone: BedSite, common: BedSite, folder: Path) -> None:
    """End `gone` at `site`, where it runs something, while `common` lets both call each other; then invite it again."""
    pinned = write_ensemble(folder, make_ensemble(a={"peer": get_peer_id(site)}))
    job = deploy(gone, pinned)["id"]
    assert check_capability(site, gone, "/public/hello") == 0
    site.cli("peers", "end", gone.did)

    for path in ("/public/hello", "/public/status"):
        assert f"has ended its agreement with {gone.name} on" in get_refusal(gone, site, path)
    said = f"has ended its agreement with {gone.did}"
    assert said in list_placement_refusals(gone, pinned)
    assert gone.cli("peers", "ping", site.did, check=False).returncode == 1
    assert check_capability(site, gone, "/public/hello") == 1
    for name in (gone.did, gone.json("peers", "self")["listen_addr"].split(",")[0]):
        reached = site.json("peers", "connect", name, check=False)
        assert (reached["Status"], said in reached["Error"]) == ("FAILED", True)
    assert gone.did not in list_known_dids(site)
    assert {site.did, gone.did} <= list_known_dids(common)
    # What ran here for it is stopped, and says why; there it is known to be lost.
    wait_for(lambda: get_status(site, job) == "Failed", what="the end of its job", timeout_s=60)
    assert "this site has ended" in json.dumps(site.json("show", job))
    wait_for(lambda: get_status(gone, job) == "Failed", what="that its orchestrator knows", timeout_s=120)

    join_sites(site, gone)
    assert get_refusal(gone, site) == ""
    again = deploy(gone, pinned)["id"]
    shut_down(gone, again)


def test_removed_site_stays_out_although_a_third_site_knows_both(idle: Bed, tmp_path: Path) -> None:
    one, two, three = idle.sites
    check_end_and_new_invitation(one, three, two, tmp_path)


def test_sites_that_met_through_a_common_one_work_for_each_other(idle: Bed, tmp_path: Path) -> None:
    """What two and three gave each other is revoked; what the first gave each of them counts at the other."""
    _, two, three = idle.sites
    pinned = write_ensemble(tmp_path, make_ensemble(a={"peer": get_peer_id(three)}))

    def given(site: BedSite, other: BedSite) -> list[dict[str, Any]]:
        listed = site.json("cap", "list")["items"]
        return [token for token in listed if token["subject"] == other.did and not token["revoked_at"]]

    for site, other in ((two, three), (three, two)):
        for token in given(site, other):
            site.cli("cap", "revoke", str(token["id"]))
    try:
        revoked = "/dms/cap/list"
        wait_for(lambda: three.did in json.dumps(ask_site(two, revoked)["Revoke"]), what="the news at site2")
        key = deploy(two, pinned)["id"]
        assert get_placement(two, key) == {"a": get_peer_id(three)}
        shut_down(two, key)
    finally:
        join_sites(two, three)


def test_revocation_reports_access_that_remains_through_a_third_site(idle: Bed, tmp_path: Path) -> None:
    one, two, _ = idle.sites
    pinned = write_ensemble(tmp_path, make_ensemble(a={"peer": get_peer_id(one)}))
    job = deploy(two, pinned)["id"]
    try:
        for token in one.json("cap", "list")["items"]:
            if token["subject"] == two.did and "/dms/deployment" in token["capabilities"]:
                said = one.cli("cap", "revoke", str(token["id"])).stdout
        assert check_capability(one, two, "/dms/deployment/commit") == 0
        assert plan_deployment(two, pinned)["placeable"]
        assert "which counts here" in said
        assert "keeps its access to it" in said
        (command,) = set(re.findall(r"to close: \./dms (.*)", said))
        one.cli(*command.split())
        assert check_capability(one, two, "/dms/deployment/commit") == 1
        assert not plan_deployment(two, pinned)["placeable"]
        wait_for(lambda: get_status(one, job) == "Failed", what="the end of its job", timeout_s=60)
        wait_for(lambda: get_status(two, job) == "Failed", what="that its orchestrator knows", timeout_s=120)
    finally:
        join_sites(one, two)
