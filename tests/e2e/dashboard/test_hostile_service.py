"""A service that attacks its visitor gets nothing: neither the site's login nor another service.

The site is behind nginx with the settings in deploy/, on names below one domain. For browsers, it and all services
then belong together, which is the harder case.
"""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlsplit

import pytest
from playwright.sync_api import Browser, Page

from tests.e2e.browser import Visitor, log_in, open_window
from tests.integration.proxies import nginx
from tests.support import hostile_service
from tests.support.live.operations import make_ensemble, onboard_when_free
from tests.support.services import find_free_port, wait_for
from tests.support.site import Site, running_site
from tests.support.tls_proxy import TlsProxy
from tests.support.web_service import PORT, build_web_image

DOMAIN = "example.test"


@pytest.fixture(scope="module")
def window(tmp_path_factory: pytest.TempPathFactory, browser: Browser) -> Iterator[Visitor]:
    """A browser in which somebody is logged in on a site with names for services."""
    folder: Path = tmp_path_factory.mktemp("tls")
    TlsProxy(folder)
    secure = find_free_port()
    settings = {"DMS_PUBLIC_URL": f"https://dms.{DOMAIN}:{secure}", "DMS_APPS_DOMAIN": f"apps.{DOMAIN}"}
    with (
        running_site(settings) as site,
        nginx(folder, secure, find_free_port(), site.document["port"]),
        open_window(browser, site) as opened,
    ):
        onboard_when_free(site)
        log_in(opened)
        yield opened
        for name in ("victim", "hostile"):
            site.cli("stop", name, "--wait", check=False)


def opened(window: Visitor, site: Site, image: str, name: str) -> Page:
    """Deploy the service, and open it as a person does."""
    tree = make_ensemble("", image=image)
    one = tree["allocations"]["one"]
    del one["execution"]["cmd"]
    one["resources"] |= {"cpu": {"cores": 0.4}, "ram": {"size": "128MiB"}}
    made = site.ask("/dms/node/deployment/new", Ensemble=json.dumps(tree), Name=name)["EnsembleID"]
    wait_for(
        lambda: site.ask("/dms/node/deployment/status", ID=made)["Status"] == "Running",
        what=f"{name}",
        every_s=0.3,
    )
    window.page.goto(f"https://dms.{DOMAIN}:{_port(window)}/deployments/{made}/")
    with window.context.expect_page() as found:
        window.page.get_by_role("link", name=f"Open port {PORT} of one").click()
    page: Page = found.value
    page.wait_for_load_state()
    assert urlsplit(page.url).hostname == f"{name}.apps.{DOMAIN}"
    return page


def _port(window: Visitor) -> int:
    return int(urlsplit(window.page.url).port or 443)


def heard(page: Page) -> list[dict[str, Any]]:
    """Return what a service has been asked."""
    found: list[dict[str, Any]] = page.evaluate("fetch('/heard').then((answer) => answer.json())")
    return found


def test_hostile_service_gets_no_login_cookie_or_access_to_other_services(window: Visitor) -> None:
    site = window.site
    with build_web_image(hostile_service.__file__, tag="dms-test/hostile:1") as image:
        other = opened(window, site, image, "victim")
        page = opened(window, site, image, "hostile")
        before = {
            one["name"]: one for one in window.context.cookies() if one["name"].startswith("__Host-dms_")
        }
        assert len(before) >= 2
        home = f"https://dms.{DOMAIN}:{_port(window)}"
        origin = f"https://{urlsplit(other.url).netloc}"
        asked = f"site={quote(home)}&other={quote(origin)}&cookies={','.join(before)}"
        page.goto(f"{page.url}attack?{asked.replace('%3A', ':').replace('%2F', '/')}")
        page.wait_for_function("() => document.title === 'done'", timeout=90_000)
        reports = heard(page)
        found = json.loads(next(one["body"] for one in reports if one["path"] == "/report"))
        assert {
            name: value for name, value in found.items() if value not in ("refused", "closed", "sent", "0")
        } == {
            "cookies": "",
            "opener": "null",
            "worker": f"https://{urlsplit(page.url).netloc}/",
        }
        # No request brought it a cookie of the site, and no way led to the other service.
        assert not [one for one in reports if "dms_" in one["headers"].get("cookie", "")]
        assert "/caught" not in {one["path"] for one in reports}
        assert {one["path"] for one in heard(other)} <= {"/", "/favicon.ico"}
        # It neither changed nor deleted the site's cookies: the person is logged in, and the forms work.
        after = {one["name"]: one["value"] for one in window.context.cookies(home)}
        # Those of the visit and of the chosen copy belong to the service's host.
        own = {name: one["value"] for name, one in before.items() if "session" in name or "csrf" in name}
        assert own and {name: after.get(name) for name in own} == own
        assert len(site.read("/deployments/")["items"]) == 2
        window.page.goto(f"{home}/account/tokens/")
        window.page.locator(".avatar-button").click()
        window.page.get_by_role("button", name="Log out").click()
        window.page.wait_for_url("**/login/**")
