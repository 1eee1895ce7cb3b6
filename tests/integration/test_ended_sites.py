"""Three sites that know each other: one ends another, which the third goes on to know, and invites it again later."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

from tests.integration.test_across import asked, deploy, ensemble, peer_of, plan, shut, status, where, written
from tests.support.services import wait_for
from tests.support.testbed import Bed, BedSite

WORK = ("--can", "/public", "--can", "/dms/deployment", "--want", "/public", "--want", "/dms/deployment")


def join(host: BedSite, guest: BedSite) -> None:
    """Let two sites agree on what those of a test-bed do."""
    guest.cli("join", str(host.json("invite", *WORK)["Link"]), "--yes")


def known(site: BedSite) -> set[str]:
    return {peer["did"] for peer in site.json("peers", "list")["Peers"]}


def refused(there: BedSite, site: BedSite, path: str = "/public/hello") -> str:
    """Return what a site says to another one that calls it."""
    done = there.cli("actor", "cmd", path, "--dest", site.did, check=False)
    return "" if done.returncode == 0 else done.stderr


def check(site: BedSite, who: BedSite, path: str) -> int:
    return site.cli("cap", "check", "--who", who.did, "--can", path, check=False).returncode


def reasons(site: BedSite, file: str) -> str:
    """Return why nobody takes an ensemble."""
    found = plan(site, file)
    assert not found["placeable"]
    return json.dumps(found["reasons"])


def ended_and_invited_again(site: BedSite, gone: BedSite, common: BedSite, folder: Path) -> None:
    """End `gone` at `site`, where it runs something, while `common` lets both call each other; then invite it again."""
    pinned = written(folder, ensemble(a={"peer": peer_of(site)}))
    job = deploy(gone, pinned)["id"]
    assert check(site, gone, "/public/hello") == 0
    site.cli("peers", "end", gone.did)

    for path in ("/public/hello", "/public/status"):
        assert f"has ended its agreement with {gone.name} on" in refused(gone, site, path)
    said = f"has ended its agreement with {gone.did}"
    assert said in reasons(gone, pinned)
    assert gone.cli("peers", "ping", site.did, check=False).returncode == 1
    assert check(site, gone, "/public/hello") == 1
    for name in (gone.did, gone.json("peers", "self")["listen_addr"].split(",")[0]):
        reached = site.json("peers", "connect", name, check=False)
        assert (reached["Status"], said in reached["Error"]) == ("FAILED", True)
    assert gone.did not in known(site)
    assert {site.did, gone.did} <= known(common)
    # What ran here for it is stopped, and says why; there it is known to be lost.
    wait_for(lambda: status(site, job) == "Failed", what="the end of its job", timeout_s=60)
    assert "this site has ended" in json.dumps(site.json("show", job))
    wait_for(lambda: status(gone, job) == "Failed", what="that its orchestrator knows", timeout_s=120)

    join(site, gone)
    assert refused(gone, site) == ""
    again = deploy(gone, pinned)["id"]
    shut(gone, again)


def test_removed_site_stays_out_although_a_third_site_knows_both(idle: Bed, tmp_path: Path) -> None:
    one, two, three = idle.sites
    ended_and_invited_again(one, three, two, tmp_path)


def test_sites_that_met_through_a_common_one_work_for_each_other(idle: Bed, tmp_path: Path) -> None:
    """What two and three gave each other is revoked; what the first gave each of them counts at the other."""
    _, two, three = idle.sites
    pinned = written(tmp_path, ensemble(a={"peer": peer_of(three)}))

    def given(site: BedSite, other: BedSite) -> list[dict[str, Any]]:
        listed = site.json("cap", "list")["items"]
        return [token for token in listed if token["subject"] == other.did and not token["revoked_at"]]

    for site, other in ((two, three), (three, two)):
        for token in given(site, other):
            site.cli("cap", "revoke", str(token["id"]))
    try:
        revoked = "/dms/cap/list"
        wait_for(lambda: three.did in json.dumps(asked(two, revoked)["Revoke"]), what="the news at site2")
        key = deploy(two, pinned)["id"]
        assert where(two, key) == {"a": peer_of(three)}
        shut(two, key)
    finally:
        join(two, three)


def test_revocation_reports_access_that_remains_through_a_third_site(idle: Bed, tmp_path: Path) -> None:
    one, two, _ = idle.sites
    pinned = written(tmp_path, ensemble(a={"peer": peer_of(one)}))
    job = deploy(two, pinned)["id"]
    try:
        for token in one.json("cap", "list")["items"]:
            if token["subject"] == two.did and "/dms/deployment" in token["capabilities"]:
                said = one.cli("cap", "revoke", str(token["id"])).stdout
        assert check(one, two, "/dms/deployment/commit") == 0
        assert plan(two, pinned)["placeable"]
        assert "which counts here" in said
        assert "keeps its access to it" in said
        (command,) = set(re.findall(r"to close: \./dms (.*)", said))
        one.cli(*command.split())
        assert check(one, two, "/dms/deployment/commit") == 1
        assert not plan(two, pinned)["placeable"]
        wait_for(lambda: status(one, job) == "Failed", what="the end of its job", timeout_s=60)
        wait_for(lambda: status(two, job) == "Failed", what="that its orchestrator knows", timeout_s=120)
    finally:
        join(one, two)
