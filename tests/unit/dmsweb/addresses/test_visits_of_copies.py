"""The web address of a service leads to its copies that are ready, over updates too. Their containers are played."""

import asyncio
from dataclasses import replace

import pytest
from asgiref.sync import sync_to_async
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.addresses.selectors import list_publications
from deployments.models import Allocation, WebAddress
from tests.support.deployments import factories
from tests.support.deployments.updates import make_service, run_until_settled
from tests.support.web.published_service import PublishedService, make_visitor, run_sync
from workers.addresses import replicas

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True)]
STOP_FIRST = {"order": "stop-first"}


async def strangers(count: int = 40, method: str = "GET") -> set[str]:
    """Return the answers to so many visitors without cookies."""
    return {(await make_visitor().request(method, "/")).text for _ in range(count)}


async def test_only_ready_replicas_get_requests(shop: PublishedService) -> None:
    await run_sync(shop.run, web=make_service(replicas=4))
    await Allocation.objects.filter(name="web-1").aupdate(up_at=None)
    await Allocation.objects.filter(name="web-2").aupdate(health="unhealthy")
    assert await strangers() == {"web-3 1", "web-4 1"}


async def test_visitor_sticks_to_a_replica_while_it_is_ready(shop: PublishedService) -> None:
    await run_sync(shop.run, web=make_service(replicas=2))
    browser = make_visitor()
    first = (await browser.get("/")).text
    await run_sync(shop.apply, web=make_service(replicas=5))
    assert {(await browser.get("/")).text for _ in range(10)} == {first}
    await Allocation.objects.filter(name=first.split()[0]).aupdate(health="unhealthy")
    second = (await browser.get("/")).text
    await Allocation.objects.aupdate(health="healthy")
    assert second != first
    assert {(await browser.get("/")).text for _ in range(10)} == {second}
    assert not any("dms_copy" in head for head in shop.heard)


async def test_a_single_public_service_sets_no_cookie(shop: PublishedService) -> None:
    await run_sync(shop.run, web=make_service())
    assert not (await make_visitor().get("/", headers={"accept": "text/html"})).cookies


async def test_unsent_request_is_retried_on_another_replica(shop: PublishedService) -> None:
    await run_sync(shop.run, web=make_service(replicas=2))
    shop.closed = {"web-1"}
    assert await strangers(20, "POST") == {"web-2 1"}
    shop.closed = {"web-1", "web-2"}
    assert (await make_visitor().post("/")).status_code == 502


@pytest.mark.parametrize(("method", "times"), [("POST", 1), ("GET", 2)])
async def test_only_an_unanswered_safe_request_is_retried(
    shop: PublishedService, method: str, times: int
) -> None:
    await run_sync(shop.run, web=make_service(replicas=3))
    shop.mute = {"web-1", "web-2", "web-3"}
    assert ((await make_visitor().request(method, "/")).status_code, len(shop.heard)) == (502, times)


async def test_an_outdated_route_fails_no_request(
    shop: PublishedService, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replicas, "NUMBERS", replace(NUMBERS, visit_route_s=600))
    await run_sync(shop.run, web=make_service())
    assert await strangers(1, "POST") == {"web 1"}
    await run_sync(shop.apply, web=make_service(2))
    assert await strangers(2, "POST") == {"web 2"}


async def test_pooled_connection_does_not_reach_a_replaced_instance(shop: PublishedService) -> None:
    await run_sync(shop.run, web=make_service())
    assert await strangers(2) == {"web 1"}
    await run_sync(shop.apply, web=make_service(2), play=False)
    await run_sync(shop.until, desired="retire", status="running")
    assert await strangers(2) == {"web 2"}


async def test_requests_are_held_while_no_replica_is_ready(shop: PublishedService) -> None:
    await run_sync(shop.run, web=make_service())
    await run_sync(shop.apply, web=make_service(2, update=STOP_FIRST), play=False)
    await run_sync(shop.until, desired="retire")
    shop.closed = {"web"}
    waiting = asyncio.gather(*(make_visitor().post("/") for _ in range(10)))
    await run_sync(shop.until, current=True, version__number=2)
    await sync_to_async(factories.started)(await Allocation.objects.aget(version__number=2))
    await shop.refused.wait()
    shop.closed = set()
    assert {answer.text for answer in await waiting} == {"web 2"}


async def test_long_unavailability_gives_503_with_an_explanation(
    shop: PublishedService, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replicas, "NUMBERS", replace(NUMBERS, visit_wait_s=0.3))
    await run_sync(shop.run, web=make_service())
    await run_sync(shop.apply, web=make_service(2, update=STOP_FIRST), play=False)
    await run_sync(shop.until, desired="retire")
    answer = await make_visitor().get("/", headers={"accept": "text/html"})
    assert (answer.status_code, answer.headers["retry-after"]) == (503, "2")
    assert "It is being updated" in answer.text


async def test_stopped_service_refuses_requests_at_once(shop: PublishedService) -> None:
    await run_sync(shop.run, web=make_service())
    await Allocation.objects.aupdate(status="stopped", desired="stop", ended_at=timezone.now())
    answer = await make_visitor().get("/")
    assert (answer.status_code, answer.text) == (409, "web is stopped\n")


async def test_web_address_survives_scaling_and_a_change_of_ensemble_node(shop: PublishedService) -> None:
    await run_sync(shop.run, web=make_service(), db=make_service())
    await run_sync(shop.apply, web=make_service(replicas=0), db=make_service())
    await run_sync(shop.apply, web=make_service(replicas=2), db=make_service(), node="there")
    assert await strangers() == {"web-1 3", "web-2 3"}
    for name in ("web", "there.web", "web-2"):
        asked = {"EnsembleID": "shop", "AllocationName": name, "Port": 80, "Web": True}
        assert (await run_sync(shop.ask, verb="open", **asked))["WebName"] == "shop"
    assert (await WebAddress.objects.aget()).allocation == "there.web"


async def test_the_publication_of_a_dropped_service_ends(shop: PublishedService) -> None:
    await run_sync(shop.run, web=make_service(), db=make_service())
    await run_sync(shop.apply, db=make_service(2), play=False)
    await run_sync(shop.ask, verb="update/cancel", ID="shop")
    await run_sync(run_until_settled, row=shop.row)
    assert await run_sync(list_publications, deployment_id=shop.row.pk)
    await run_sync(shop.apply, db=make_service())
    await run_sync(shop.apply, db=make_service(), web=make_service())
    assert (await make_visitor().get("/")).status_code == 401
