"""Pool the sites in the homes of a test-bed as their owners would, and check how they are connected."""

from typing import Any, Literal

from tests.support.services import wait_for
from tests.support.testbed import BedSite

REPAIR_TIMEOUT_S = 60
Path = Literal["direct", "relayed"]


def pool_sites(inviter: BedSite, joiner: BedSite, consent: str = "anywhere") -> None:
    link = inviter.json("machines", "invite", "--pool", "--connect", consent)["Link"]
    joiner.cli("machines", "join", link, "--yes", "--connect", consent)


def read_peer(site: BedSite, other: BedSite) -> dict[str, Any]:
    """Return the row of `machines peers list` that `site` has for `other`."""
    return next(peer for peer in site.ask("/dms/node/peers/list")["Peers"] if peer["did"] == other.did)


def is_answered(site: BedSite, other: BedSite) -> bool:
    return not site.ask("/dms/node/peers/ping", Host=other.did).get("Error")


def wait_for_connection(first: BedSite, second: BedSite, path: Path | None = None) -> None:
    """Wait until each site gets an answer from the other, and lists it with this path."""
    for site, other in ((first, second), (second, first)):
        wait_for(
            lambda site=site, other=other: (
                is_answered(site, other) and (path is None or read_peer(site, other)["path"] == path)
            ),
            what=f"a {path or 'working'} connection from {site.name} to {other.name}",
            timeout_s=REPAIR_TIMEOUT_S,
        )


def list_tracebacks(site: BedSite) -> list[str]:
    """Return the log lines in which a process of the site reports an unexpected error."""
    logs = (log.read_text(errors="replace") for log in (site.home / "log").glob("*.log"))
    return [line for log in logs for line in log.splitlines() if "Traceback" in line]
