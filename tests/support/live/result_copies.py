"""The copies of a running job's results that reach its site."""

from tests.support.services import wait_for

IMAGE = "dms.local/base:1"


def list_copies(site) -> set[str]:
    return {marker.parent.name for marker in site.home.glob("work/volumes/*/.files/bundles/*/transient")}


def wait_for_copies(site, count: int) -> None:
    """Wait for so many new copies."""
    earlier, seen = list_copies(site), set()
    # A bundle is marked just before its row is written, so only the next one proves that it has become a copy.
    wait_for(
        lambda: seen.update(list_copies(site) - earlier) or len(seen) > count, what="copies", timeout_s=90
    )
