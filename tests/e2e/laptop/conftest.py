"""A laptop with only the client, and the PCs of its friends, each behind a home router."""

from contextlib import contextmanager

import pytest

from tests.support.homes import start_computers
from tests.support.laptop import Laptop, install_client

SHORT_TIMERS = {
    "DMS_REPLACE_PAUSE_S": "1",
    "DMS_RESULTS_SETTLE_S": "0.2",
    "DMS_USAGE_SAMPLE_S": "2",
    "DMS_GPU_RECLAIM_AFTER_S": "2",
    "DMS_GPU_RECLAIM_QUIET_S": "4",
}


@pytest.fixture(scope="package")
def installation(tmp_path_factory):
    install_client(folder := tmp_path_factory.mktemp("client"))
    return folder


@pytest.fixture(scope="module")
def start_homes(installation, tmp_path_factory):
    """Return a context manager that gives a laptop in the first kind of home, and a PC in each other."""

    @contextmanager
    def start(kinds, **settings):
        with start_computers(SHORT_TIMERS, "--homes", kinds, "--bare") as homes:
            homes.laptop.cut_power()  # only its network is needed
            yield (
                Laptop(homes.laptop.site.netns, tmp_path_factory.mktemp("laptop"), installation, settings),
                homes,
            )

    return start
