"""The three homes that the modules of this folder share."""

from collections.abc import Iterator

import pytest

from tests.support.homes import Homes, pool_homes_behind_routers

# Leases keep their usual length, because a short one runs out on a busy machine.
SHORT_TIMERS = {
    "DMS_PART_BACKOFF_MAX_S": "2",
    "DMS_JOB_BACKOFF_MAX_S": "2",
    "DMS_OUTGOING_BACKOFF_MAX_S": "2",
    "DMS_REPLACE_PAUSE_S": "1",
    "DMS_RESULTS_COPY_S": "3",
    "DMS_RESULTS_SETTLE_S": "0.2",
    "DMS_USAGE_SAMPLE_S": "2",
    "DMS_GPU_RECLAIM_AFTER_S": "2",
    "DMS_GPU_RECLAIM_QUIET_S": "4",
}


@pytest.fixture(scope="package")
def pooled_homes() -> Iterator[Homes]:
    """A laptop and two lenders that have only the README's programs. All their traffic passes the relay."""
    with pool_homes_behind_routers("symmetric,nat,symmetric", SHORT_TIMERS, "--bare") as homes:
        yield homes


@pytest.fixture(scope="module")
def homes(pooled_homes: Homes) -> Iterator[Homes]:
    """The shared homes, with all machines on and no job of another module."""
    yield pooled_homes
    for computer in (*pooled_homes.lenders, pooled_homes.laptop):
        if not computer.is_on:
            computer.boot()
    pooled_homes.delete_jobs()
