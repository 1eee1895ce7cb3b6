"""The web address of a service leads to its copies that are ready, over updates too. Their containers are played."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from functools import partial
from typing import Any

import httpx
import pytest
from asgiref.sync import sync_to_async
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.access.open.selectors import list_publications
from deployments.access.worker_interfaces import WORKER_INTERFACES, OpenFailedError
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, WebAddress
from dmsweb.asgi import application
from dmsweb.proxy import gate, http, middleware
from node.actors.invocation import invoke
from node.outside import OUTSIDE as OF_THE_NODE
from tests.support.deployments import factories
from tests.support.deployments.updates import (
    make_service,
    make_service_ensemble,
    run_until_settled,
    run_worker_step,
)
from workers.streams.connection import replicas

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]
STOP_FIRST = {"order": "stop-first"}


class PublishedService:
    """A published service `web`. Each running instance answers with its name and its version."""

    def __init__(self, people: Any) -> None:
        self.people = people
        self.closed: set[str] = set()  # they refuse connections
        self.mute: set[str] = set()  # they take a request, and give no answer
        self.heard: list[str] = []
        self.refused = asyncio.Event()
        self.slow = asyncio.Event()  # the answers to /slow wait for it

    def ask(self, verb: str, **payload: Any) -> dict[str, Any]:
        path = f"/dms/node/deployment/{verb}"
        return invoke(identity=self.people.identity("bob"), path=path, payload=payload, source="rest").wire()

    def run(self, root: Any = None, **services: Any) -> None:
        given = make_service_ensemble(**services) | {"metadata": {"name": "shop"}} | (root or {})
        self.row = factories.submit_ensemble(self.people.node, self.people.identity("bob"), given)
        run_until_settled(self.row)
        self.ask("publish", EnsembleID="shop", AllocationName="web", Port=80, Access="everybody")

    def apply(self, *, node: str = "here", play: bool = True, **services: Any) -> None:
        given = {
            "allocations": make_service_ensemble(**services)["allocations"],
            "nodes": {node: {"allocations": [*services]}},
        }
        self.ask("update", EnsembleID="shop", Ensemble=json.dumps(given))
        if play:
            run_until_settled(self.row)

    def until(self, **state: Any) -> None:
        """Play the update until an instance is in this state."""
        while deployment_advance(self.row.pk) and not Allocation.objects.filter(**state).exists():
            assert run_worker_step(self.row)

    async def open(self, key: str, port: int, factory: Any, host="") -> Any:
        row = await Allocation.objects.select_related("version").aget(pk=key)
        if row.status != "running" or row.name in self.closed:
            self.refused.set()
            raise OpenFailedError("port_closed", f"nothing listens on port {port} of {row}")
        serve = partial(self._serve, row.name, f"{row.name} {row.version.number}".encode())
        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            made = await asyncio.get_running_loop().create_connection(
                factory, *server.sockets[0].getsockname()
            )
            await asyncio.sleep(0.01)  # the server accepts it
        return made

    async def _serve(self, name: str, text: bytes, reader: Any, writer: asyncio.StreamWriter) -> None:
        while head := await reader.read(10_000):
            self.heard.append(head.decode())
            if name in self.mute:
                break
            if b" /slow " in head:
                await self.slow.wait()
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(text), text))
        writer.close()


def make_visitor() -> httpx.AsyncClient:
    return httpx.AsyncClient(transport=httpx.ASGITransport(application), base_url="http://shop.localhost")


async def strangers(count: int = 40, method: str = "GET") -> set[str]:
    """Return the answers to so many visitors without cookies."""
    return {(await make_visitor().request(method, "/")).text for _ in range(count)}


async def run_sync(work: Callable[..., Any], **given: Any) -> Any:
    return await sync_to_async(work)(**given)


@pytest.fixture
async def shop(people: Any, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[PublishedService]:
    made = PublishedService(people)
    monkeypatch.setattr(OF_THE_NODE, "probe", None)
    monkeypatch.setattr(WORKER_INTERFACES, "connections", made)
    monkeypatch.setattr(middleware, "GATE", gate.VisitGate())
    monkeypatch.setattr(http, "POOL", http.ServiceConnectionPool())
    monkeypatch.setattr(replicas, "NUMBERS", replace(NUMBERS, visit_route_s=1e-6))
    yield made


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
    assert (answer.status_code, answer.text) == (409, "allocation here.web is stopped\n")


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
