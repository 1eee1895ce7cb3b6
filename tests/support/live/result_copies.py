"""A training job, and the copies of its results that reach a site."""

from tests.support.services import wait_for

IMAGE = "dms.local/base:1"
# It replaces its checkpoint atomically, and keeps writing a file that is never complete.
TRAINING = """
mkdir out; head -c 3000000 /dev/urandom >out/weights; md5sum <out/weights >out/weights.md5
exec 3>out/unfinished; i=0
while :; do i=$((i+1)); echo $i >next; mv next out/epoch; head -c 10 /dev/zero >&3; sleep 0.1; done
"""


def list_copies(site) -> set[str]:
    return {marker.parent.name for marker in site.home.glob("work/volumes/*/.files/bundles/*/transient")}


def wait_for_copies(site, count: int) -> None:
    """Wait for so many new copies."""
    earlier, seen = list_copies(site), set()
    # A bundle is marked just before its row is written, so only the next one proves that it has become a copy.
    wait_for(
        lambda: seen.update(list_copies(site) - earlier) or len(seen) > count, what="copies", timeout_s=90
    )
