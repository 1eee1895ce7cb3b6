"""A site with two web processes gets its address while it runs, behind the nginx of deploy/."""

import re
import ssl
from pathlib import Path

import httpx
import pytest

from tests.integration.proxies import PROXIES
from tests.support.require import require
from tests.support.services import find_free_port, wait_for
from tests.support.site import Site, running_site
from tests.support.tls_proxy import TlsProxy

pytestmark = pytest.mark.timeout(400)
SET = "/dms/site/settings/set"


def sent(browser: httpx.Client, path: str, *, follow: bool = True, **form: str) -> httpx.Response:
    token = re.search(r'name="csrfmiddlewaretoken" value="([^"]+)"', browser.get(path).text)
    assert token
    return browser.post(path, data={**form, "csrfmiddlewaretoken": token[1]}, follow_redirects=follow)


def statuses(site: Site, host: str) -> set[int]:
    """Ask over many new connections, so that each web process gets some."""
    with httpx.Client(headers={"Host": host, "Connection": "close"}, trust_env=False) as client:
        return {client.get(f"{site.url}/livez").status_code for _ in range(20)}


def test_stored_address_applies_in_every_process_without_locking_users_out(tmp_path: Path) -> None:
    require("assets")
    certificate, secure = TlsProxy(tmp_path).certificate, find_free_port()
    url, trust = f"https://localhost:{secure}", ssl.create_default_context(cafile=str(certificate))
    with (
        running_site({"DMS_WEB_PROCESSES": "2", "DMS_PEER_CA": str(certificate)}) as site,
        PROXIES["nginx"](tmp_path, secure, find_free_port(), site.document["port"]),
        httpx.Client(
            base_url=url, verify=trust, trust_env=False, headers={"Origin": url}, timeout=60
        ) as browser,
    ):
        assert statuses(site, "dms.example.org") == {400}
        site.ask(SET, address="http://dms.example.org", apps_domain="apps.example.org")
        wait_for(lambda: statuses(site, "dms.example.org") == {200}, what="the new host")
        # The front of services answers there, and not the site, which would refuse the host.
        wait_for(lambda: statuses(site, "nothing.apps.example.org") <= {401, 404}, what="the domain")

        site.ask(SET, address=url, through="127.0.0.1")
        wait_for(lambda: statuses(site, "dms.example.org") == {400}, what="the end of the old host")
        password = re.search(r"password: (\S+)", site.first_output)
        assert password
        assert sent(browser, "/login/", follow=False, login="admin", password=password[1]).status_code == 302
        assert [(one.secure, one.name[:7]) for one in browser.cookies.jar] == [(True, "__Host-")] * 2
        assert (
            f"This site answers at {url}, but only"
            in sent(browser, "/settings/", section="address", address=url).text
        )

        wrong = f"http://127.0.0.1:{find_free_port()}"
        assert "cannot reach" in sent(browser, "/settings/", section="address", address=wrong).text
        assert f"still answers at {url}" in browser.get("/settings/").text
        assert httpx.get(f"{site.url}/login/", trust_env=False).status_code == 200

        # A service below the same domain could set a cookie without the prefix.
        bare = "; ".join(f"{one.name.removeprefix('__Host-')}={one.value}" for one in browser.cookies.jar)
        browser.cookies.clear()
        assert browser.get("/settings/", headers={"Cookie": bare}).status_code == 302
