"""The scenario in which one site ends its agreement with another, and invites it again."""

import json
from pathlib import Path

from tests.support.multisite.deployments import (
    deploy,
    get_peer_id,
    get_status,
    make_ensemble,
    plan_deployment,
    shut_down,
    write_ensemble,
)
from tests.support.services import wait_for
from tests.support.testbed import BedSite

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
    site.cli("peers", "end", "--yes", gone.did)

    for path in ("/public/hello", "/public/status"):
        assert f"has ended its agreement with {gone.name} on" in get_refusal(gone, site, path)
    said = f"has ended its agreement with {gone.did}"
    # It has learnt of the end from these refusals, and no longer asks for a bid.
    assert f"{site.name} did not bid: it does not lend to this site" in list_placement_refusals(gone, pinned)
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
