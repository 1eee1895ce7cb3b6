"""A service token opens one private service for a program, until it is revoked or the right ends."""

from collections.abc import AsyncIterator
from dataclasses import replace
from datetime import timedelta
from typing import Any

import httpx
import pytest
from asgiref.sync import sync_to_async
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.models import Deployment, ServiceToken
from dmsweb.accounts.services import set_user_active
from dmsweb.accounts.token.services import create_api_token
from dmsweb.addresses import gate
from node.actors.invocation import invoke
from tests.support.deployments import factories
from tests.support.deployments.updates import make_service as described
from tests.support.deployments.updates import make_service_ensemble, run_until_settled
from tests.support.web.proxied_service import Service, run_site_with_service
from tests.support.web.published_service import PublishedService

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True)]
WEB = {"EnsembleID": "bob/shop", "AllocationName": "web", "Port": 80}


class Scene:
    """Bob's private services `web` and `api`. Charlie may use them, and has a token for `web`."""

    def __init__(self, people: Any, service: Service) -> None:
        self.people, self.service, self.shop = people, service, PublishedService(people)
        self.shop.run(web=described(), api=described())
        self.shop.ask("publish", **WEB, Access="login")
        self.api = self.shop.ask("open", **WEB | {"AllocationName": "api"}, Web=True)["WebName"]
        self.shop.ask("share", ID="shop", With="charlie", Level="use")
        self.made = self.ask("charlie", "new", **WEB)

    def ask(self, who: str, verb: str, **payload: Any) -> dict[str, Any]:
        path, asked = f"/dms/node/deployment/open/token/{verb}", {"EnsembleID": "bob/shop"} | payload
        return invoke(identity=self.people.identity(who), path=path, payload=asked, source="rest").wire()

    async def get(self, host: str = "127.0.0.1", token: str = "", **more: str) -> httpx.Response:
        headers = {"Host": host, "X-DMS-Token": token or self.made["Token"]} | more
        async with httpx.AsyncClient(trust_env=False) as client:
            return await client.get(f"http://127.0.0.1:{self.service.site_port}/api/v1/me/", headers=headers)

    def deploy_again(self, *, replaces: bool) -> None:
        old = Deployment.objects.filter(pk=Deployment.objects.get().pk)
        if not replaces:
            old.update(status="Completed", completed_at=timezone.now())
        given = make_service_ensemble(web=described()) | {"metadata": {"name": "shop"}}
        new = factories.submit_ensemble(
            self.people.node, self.people.identity("bob"), given, replace_same=True
        )
        for deployment in (new, old.get(), new):
            run_until_settled(deployment)


@pytest.fixture
async def scene(people: Any, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Scene]:
    monkeypatch.setattr(gate, "NUMBERS", replace(NUMBERS, visit_recheck_s=1e-6))
    async with run_site_with_service(monkeypatch) as service:
        yield await sync_to_async(Scene)(people, service)


async def test_service_receives_the_authorization_header_but_never_the_service_token(scene: Scene) -> None:
    for host in ("127.0.0.1", "shop.localhost"):
        assert (await scene.get(host, Authorization="Bearer its-own")).text == "ok"
        assert b"authorization: Bearer its-own\r\n" in scene.service.heard[-1]
    assert not any(b"dms" in head.lower() for head in scene.service.heard)


async def test_service_token_gives_access_to_nothing_but_its_service(scene: Scene) -> None:
    assert (await scene.get(f"{scene.api}.localhost", Accept="text/html")).status_code == 401
    assert (await scene.get(token=scene.made["Key"])).status_code == 401
    assert (await scene.get("unknown.example")).status_code == 400
    assert scene.service.heard == []


async def test_service_response_on_the_site_origin_is_sandboxed_without_cookies_or_caching(
    scene: Scene,
) -> None:
    scene.service.answer = b"HTTP/1.1 204 OK\r\nSet-Cookie: a=1\r\nCache-Control: max-age=99\r\n\r\n"
    there, own = (await scene.get()).headers, (await scene.get("shop.localhost")).headers
    assert (there.get("set-cookie"), there["cache-control"]) == (None, "no-store")
    assert there["content-security-policy"] == "sandbox"
    assert ("a=1" in own["set-cookie"], own["cache-control"]) == (True, "max-age=99")


ENDS = {
    "revoked by its creator": lambda scene: scene.ask("charlie", "revoke", Key=scene.made["Key"]),
    "revoked by the owner": lambda scene: scene.ask("bob", "revoke", Key=scene.made["Key"]),
    "expired": lambda scene: ServiceToken.objects.update(expires_at=timezone.now()),
    "account disabled": lambda scene: set_user_active(scene.people.charlie, active=False),
    "share lowered": lambda scene: scene.shop.ask("share", ID="shop", With="charlie", Level="see"),
    "service dropped and added": lambda scene: (
        scene.shop.apply(api=described()),
        scene.shop.apply(api=described(), web=described()),
    ),
}


@pytest.mark.parametrize("how", ENDS)
async def test_service_token_stops_working_when_its_creator_loses_access(scene: Scene, how: str) -> None:
    assert (await scene.get()).status_code == 200
    await sync_to_async(ENDS[how])(scene)
    assert {(await scene.get(host)).status_code for host in ("127.0.0.1", "shop.localhost")} <= {401, 403}


@pytest.mark.parametrize(("replaces", "status"), [(True, 200), (False, 401)])
async def test_service_token_works_for_a_replacement_but_not_for_a_reused_name(
    scene: Scene, replaces: bool, status: int
) -> None:
    token = (await sync_to_async(scene.ask)("bob", "new", **WEB))["Token"]
    await sync_to_async(scene.deploy_again)(replaces=replaces)
    assert (await scene.get(token=token)).status_code == status


def test_people_who_only_use_a_deployment_see_only_their_own_tokens(people: Any) -> None:
    scene = Scene(people, Service())
    key = scene.ask("bob", "new", **WEB)["Key"]
    assert [len(scene.ask(who, "list")["Tokens"]) for who in ("charlie", "bob")] == [1, 2]
    with pytest.raises(Refusal, match="no token with this key"):
        scene.ask("charlie", "revoke", Key=key)


def test_a_token_does_not_outlast_the_api_token_that_creates_it(people: Any, client: Any) -> None:
    Scene(people, Service())
    headers = {"authorization": f"Bearer {create_api_token(people.bob, days=1)}"}

    def new(**more: Any) -> Any:
        path = "/api/v1/dms/node/deployment/open/token/new"
        return client.post(path, WEB | more, content_type="application/json", headers=headers)

    assert new(ForS=2 * 86_400).status_code == 403
    assert ServiceToken.objects.get(key=new().json()["Key"]).expires_at < timezone.now() + timedelta(days=1)
