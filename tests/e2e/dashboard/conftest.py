"""One Chromium and one login for all tests of the dashboard.

A test that logs out needs a login of its own. A new page belongs in `PATHS` in `test_pages.py`.
"""

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser

from tests.e2e.browser import log_in, open_window, run_chromium
from tests.support.site import Site

# Only this machine is found, because the pages of real programs name their makers' servers.
RESOLVER_RULES = "MAP *.example.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE *localhost, EXCLUDE 127.0.0.1"


@pytest.fixture(scope="package")
def browser() -> Iterator[Browser]:
    with run_chromium(f"--host-resolver-rules={RESOLVER_RULES}", "--ignore-certificate-errors") as running:
        yield running


@pytest.fixture(scope="package")
def cookies(shared_site: Site, browser: Browser) -> str:
    """The administrator's login. A test that logs out needs a login of its own."""
    with open_window(browser, shared_site) as window:
        return log_in(window)
