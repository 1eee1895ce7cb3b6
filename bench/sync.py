"""The two figures of `volumes sync` from the bench `work`."""

from bench.result import Result
from bench.work import sync_alone


def run() -> list[Result]:
    """Sync 1 GiB in 16,000 files beside rsync, and again with 1 % changed."""
    return sync_alone()
