"""A site that modules share, a browser, and a window in which somebody is logged in on the site."""

import os
import stat
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser

from tests.e2e.browser import Visitor, log_in, open_window, run_chromium
from tests.support.live.operations import free_the_disk, onboard_when_free, remove_all_work
from tests.support.live.timers import QUICK_TIMERS
from tests.support.require import require
from tests.support.site import Site, running_site
from workers.volumes.folders import SOCKET_VARIABLE


@pytest.fixture(scope="package")
def shared_site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """A running site. To start one takes as much processor time as ten tests."""
    require("docker")
    # Workloads that may mount the engine's socket get this one, because the real one gives control of the machine.
    engine_socket = tmp_path_factory.mktemp("engine") / "docker.sock"
    os.mknod(engine_socket, stat.S_IFSOCK | 0o600)
    with running_site(QUICK_TIMERS | {SOCKET_VARIABLE: str(engine_socket)}) as running:
        yield running


@pytest.fixture(scope="module")
def site(shared_site: Site) -> Iterator[Site]:
    """The shared site with a core to offer, and nothing on it that another module deployed.

    A module may kill, stop and start it. One that needs other settings, or an empty site, has a `site` of its own.
    """
    onboard_when_free(shared_site)
    yield shared_site
    remove_all_work(shared_site)
    free_the_disk(shared_site)


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    """The distribution's chromium."""
    with run_chromium() as running:
        yield running


@pytest.fixture(scope="module")
def cookies(site: Site, browser: Browser) -> str:
    """Somebody is logged in."""
    with open_window(browser, site) as window:
        return log_in(window)


@pytest.fixture
def window(site: Site, browser: Browser, cookies: str) -> Iterator[Visitor]:
    """A window that has nothing to complain about in the end."""
    with open_window(browser, site, state=cookies) as opened:
        yield opened
        assert opened.complaints == []
