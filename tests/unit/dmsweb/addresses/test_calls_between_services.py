"""The page of a service may call the other services of its deployment in a visitor's name. No other page may."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import httpx
import pytest
from asgiref.sync import sync_to_async

from dmsweb.addresses.gate import format_visit_cookie_name
from tests.e2e.browser import run_chromium
from tests.support.deployments import factories
from tests.support.deployments.updates import make_service as described
from tests.support.deployments.updates import make_service_ensemble, run_until_settled
from tests.support.web.proxied_service import OK, Service, run_site_with_service
from tests.support.web.published_service import PublishedService

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True)]
FOR_ALL = b"HTTP/1.1 200 OK\r\nAccess-Control-Allow-Origin: *\r\nContent-Type: text/html\r\nContent-Length: 2\r\n\r\nok"
CALL = """(url) => fetch(url, {method: "PUT", credentials: "include", headers: {"X-Mine": "1"}})
    .then(async (answer) => `${answer.status} ${await answer.text()}`, () => "refused")"""
PICTURE = "(url) => new Promise((done) => Object.assign(new Image(), {onerror: () => done(), src: url}))"


class Scene:
    """The services `web` and `api` of one deployment, and a second deployment of the same owner. Each has a link."""

    def __init__(self, people: Any, service: Service) -> None:
        self.service, shop = service, PublishedService(people)
        shop.run(web=described(), api=described())
        run_until_settled(
            factories.submit_ensemble(
                people.node,
                people.identity("bob"),
                make_service_ensemble(web=described()) | {"metadata": {"name": "b"}},
            )
        )
        self.origins, self.links = {}, {}
        for name, deployment, called in (
            ("web", "shop", "web"),
            ("api", "shop", "api"),
            ("other", "b", "web"),
        ):
            said = shop.ask("publish", EnsembleID=deployment, AllocationName=called, Port=80, Access="link")
            self.origins[name] = f"http://{said['WebName']}.localhost:{service.site_port}"
            self.links[name] = self.origins[name] + said["Path"]

    async def ask(self, method: str, headers: dict[str, str], cookie: str = "") -> httpx.Response:
        """Send a request to `api`, perhaps with its link in the cookie of this kind."""
        own = {"Host": self.origins["api"].removeprefix("http://"), "Sec-Fetch-Site": "same-site"}
        if cookie:
            own["Cookie"] = f"{format_visit_cookie_name(False, cookie)}={self.links['api'].partition('=')[2]}"
        async with httpx.AsyncClient(trust_env=False) as client:
            return await client.request(
                method, f"http://127.0.0.1:{self.service.site_port}/", headers=own | headers
            )


@pytest.fixture
async def scene(people: Any, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Scene]:
    async with run_site_with_service(monkeypatch) as service:
        service.answer = FOR_ALL
        yield await sync_to_async(Scene)(people, service)


async def test_only_pages_of_the_same_deployment_may_make_cross_origin_calls(scene: Scene) -> None:
    web, other = scene.origins["web"], scene.origins["other"]
    for origin in (
        other,
        "null",
        web.replace("http:", "https:"),
        f"{web.rpartition(':')[0]}:1",
        "http://a.example",
    ):
        assert (await scene.ask("POST", {"Origin": origin, "Referer": f"{web}/"}, "visit")).status_code == 403
        assert (await scene.ask("POST", {"Origin": origin}, "call")).status_code == 401
    assert (await scene.ask("POST", {"Referer": f"{web}/"}, "visit")).status_code == 403
    assert (await scene.ask("POST", {"Origin": web})).status_code == 401
    assert scene.service.heard == []
    for cookie in ("visit", "call"):
        assert (await scene.ask("POST", {"Origin": web}, cookie)).headers[
            "access-control-allow-origin"
        ] == web
    assert not any(b"dms_" in head for head in scene.service.heard)
    scene.service.answer = OK  # the service itself allows no page to read this
    assert "access-control-allow-origin" not in (await scene.ask("GET", {"Origin": web}, "visit")).headers


async def test_a_preflight_does_not_reach_a_private_service(scene: Scene) -> None:
    asked = {"Access-Control-Request-Method": "PUT"}
    allowed = await scene.ask("OPTIONS", asked | {"Origin": scene.origins["web"]})
    assert (allowed.status_code, allowed.headers["access-control-allow-methods"]) == (200, "PUT")
    refused = await scene.ask("OPTIONS", asked | {"Origin": scene.origins["other"]})
    assert (refused.status_code, refused.headers.get("access-control-allow-origin")) == (401, None)
    assert scene.service.heard == []


async def test_browser_can_call_a_sibling_service_after_the_visitor_has_opened_it(scene: Scene) -> None:
    api = scene.origins["api"]

    def browse() -> list[str]:
        with run_chromium() as browser:
            page, found = browser.new_page(), []
            for number, names in enumerate((["web"], ["api", "web"], ["other"])):
                for name in names:
                    page.goto(scene.links[name])
                found.append(page.evaluate(CALL, f"{api}/call/{number}"))
                page.evaluate(PICTURE, f"{api}/call/{number}.png")
            return found

    before, entered, other = await asyncio.to_thread(browse)
    assert (before.startswith(f"401 Open {api}/ once"), entered, other) == (True, "200 ok", "refused")
    calls = [head.split()[:2] for head in scene.service.heard if b" /call/" in head]
    assert calls == [[b"PUT", b"/call/1"], [b"GET", b"/call/1.png"]]
