"""Requests wake a service, count as its use and load, and carry keys that it never sees. Its containers are played."""

import asyncio
from collections import Counter
from dataclasses import replace
from datetime import timedelta

import httpx
import pytest
from django.db.backends.utils import CursorWrapper
from django.utils import timezone

from deployments.addresses.traffic import find_busy_instances, load_last_uses, summarize_traffic
from deployments.engine.update.active_update import set_replica_counts
from deployments.models import Allocation, Deployment, ServiceToken, TrafficHour, WebAddress
from dmsweb.addresses import meter, middleware
from dmsweb.addresses.rules.use import PollDetector
from dmsweb.asgi import application
from node.actors.invocation import invoke
from tests.support.deployments import factories
from tests.support.deployments.idle_time import fall_asleep
from tests.support.deployments.updates import make_service, make_service_ensemble, run_until_settled
from tests.support.web.published_service import make_visitor, run_sync
from tests.support.web.socket_client import Socket
from workers.addresses import replicas

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True)]
PAGE = {"accept": "text/html", "sec-fetch-dest": "document"}
TAB = {"sec-fetch-dest": "empty", "sec-fetch-site": "same-origin"}


@pytest.fixture(autouse=True)
def quick_meter(monkeypatch):
    monkeypatch.setattr(meter, "METER", meter.TrafficMeter())
    monkeypatch.setattr(meter, "INTERVAL_S", 0.05)


@pytest.fixture
async def sleeper(shop):
    await run_sync(shop.run, root={"sleep_after": "30m"}, web=make_service(cores=1.5))
    await run_sync(fall_asleep, row=shop.row)
    return shop


async def until(holds):
    async with asyncio.timeout(30):
        while not await run_sync(holds):
            await asyncio.sleep(0.02)


def is_woken():
    return Deployment.objects.filter(name="shop", desired="run").exists()


def bearer(token):
    return {"authorization": f"Bearer {token}"}


async def private(shop, **more):
    await run_sync(shop.ask, verb="publish", EnsembleID="shop", AllocationName="web", Port=80, Access="login")
    return (
        await run_sync(
            shop.ask, verb="open/token/new", EnsembleID="shop", AllocationName="web", Port=80, **more
        )
    )["Token"]


async def test_requests_are_held_up_to_a_limit_until_the_service_wakes(sleeper, monkeypatch):
    monkeypatch.setattr(replicas, "NUMBERS", replace(replicas.NUMBERS, visit_held_max=3))
    asking = [asyncio.create_task(make_visitor().post("/")) for _ in range(4)]
    refused = await next(asyncio.as_completed(asking))
    assert (refused.status_code, refused.headers["retry-after"]) == (503, "2")
    await until(is_woken)
    await run_sync(run_until_settled, row=sleeper.row)
    assert sorted(answer.status_code for answer in await asyncio.gather(*asking)) == [200, 200, 200, 503]
    assert await sleeper.row.events.filter(text="a visitor woke it").acount() == 1


async def hold_six_requests(shop, first_share, **fields):
    """Wake a service with six slow requests, and return them once its first replica has its share."""
    await run_sync(shop.run, root={"sleep_after": "30m"}, web=make_service(**fields))
    await run_sync(fall_asleep, row=shop.row)
    port = replicas.get_service_port(shop.row.pk, "web", 80)
    requests = [asyncio.create_task(make_visitor().get("/slow")) for _ in range(6)]
    await until(lambda: port.waiting == 6 and is_woken())
    await run_sync(run_until_settled, row=shop.row)
    await until(lambda: len(shop.heard) >= first_share and len(shop.heard) + port.waiting == 6)
    assert len(shop.heard) == first_share
    return requests


async def count_responses(shop, requests):
    await until(lambda: len(shop.heard) == len(requests))
    shop.slow.set()
    return Counter(response.text.split()[0] for response in await asyncio.gather(*requests))


async def test_held_requests_spread_over_replicas_as_their_ports_open(shop):
    shop.closed = {"web-2", "web-3"}
    requests = await hold_six_requests(shop, 2, replicas=3)
    shop.closed = {"web-3"}
    await until(lambda: len(shop.heard) == 4)
    shop.closed = set()
    assert await count_responses(shop, requests) == {"web-1": 2, "web-2": 2, "web-3": 2}


async def test_held_requests_wait_for_the_replicas_that_autoscaling_adds(shop):
    requests = await hold_six_requests(shop, 3, autoscale={"max": 4, "requests": 3})
    await run_sync(lambda: set_replica_counts(shop.row, {"web": 2}, timezone.now()))
    await run_sync(run_until_settled, row=shop.row)
    assert await count_responses(shop, requests) == {"web-1": 3, "web-2": 3}


async def test_first_replica_works_off_the_held_requests_while_the_others_start(shop):
    shop.closed = {"web-2"}
    requests = await hold_six_requests(shop, 3, replicas=2)
    shop.slow.set()
    assert await count_responses(shop, requests) == {"web-1": 6}


async def test_held_requests_do_not_wait_for_replicas_that_never_start(shop):
    requests = await hold_six_requests(shop, 2, autoscale={"max": 3, "requests": 1})
    await Deployment.objects.aupdate(running_at=timezone.now() - timedelta(minutes=1))
    assert await count_responses(shop, requests) == {"web-1": 6}


async def test_replica_with_an_open_request_is_reported_as_busy(shop):
    await run_sync(shop.run, web=make_service(replicas=2))
    names = {row.pk: row.name async for row in Allocation.objects.all()}
    request = asyncio.create_task(make_visitor().get("/slow"))
    await until(lambda: find_busy_instances(names))
    (busy,) = find_busy_instances(names)
    assert await count_responses(shop, [request]) == {names[busy]: 1}


async def test_held_request_is_dropped_when_its_client_disconnects(sleeper):
    gone = asyncio.Event()
    messages = [{"type": "http.request", "body": b""}]

    async def receive():
        if messages:
            return messages.pop()
        await gone.wait()
        return {"type": "http.disconnect"}

    async def leaving(scope, _, send):
        await application(scope, receive, send)

    program = httpx.AsyncClient(transport=httpx.ASGITransport(leaving), base_url="http://shop.localhost")
    asking = asyncio.create_task(program.post("/"))
    await until(is_woken)
    gone.set()
    assert (await asyncio.wait_for(asking, 30)).status_code == 503
    assert not sleeper.heard


async def test_held_websocket_is_dropped_when_its_client_disconnects(sleeper):
    talk = Socket(application, "/", [(b"host", b"shop.localhost")])
    talk.scope["raw_path"] = b"/"
    await talk.send_input({"type": "websocket.connect"})
    await until(is_woken)
    await talk.disconnect()
    assert talk.future.result() is None and not sleeper.heard


async def test_new_deployment_of_the_same_name_takes_no_tokens_from_a_sleeping_one(sleeper):
    await private(sleeper)
    await run_sync(sleeper.ask, verb="publish", EnsembleID="shop", Port=80, Access="everybody")
    given = make_service_ensemble(web=make_service()) | {"metadata": {"name": "shop"}}
    namesake = await run_sync(
        lambda: factories.submit_ensemble(sleeper.people.node, sleeper.row.owner, given)
    )
    for model in (ServiceToken, WebAddress):
        assert not await model.objects.filter(deployment=namesake).aexists()


async def test_starting_replica_gets_no_request_and_the_wait_times_out(sleeper, monkeypatch):
    await run_sync(sleeper.ask, verb="start", ID="shop")
    await run_sync(run_until_settled, row=sleeper.row)
    await Allocation.objects.aupdate(health="starting")
    monkeypatch.setattr(replicas, "NUMBERS", replace(replicas.NUMBERS, visit_wake_s=0.5))
    assert (await make_visitor().post("/")).text == "it has started, and gets ready\n"
    assert not sleeper.heard


async def test_browser_gets_a_progress_page_while_the_service_wakes(sleeper):
    answer = await make_visitor().get("/", headers=PAGE)
    assert answer.status_code == 503 and "It is waking up" in answer.text
    assert "It asks its machine for capacity." in answer.text
    await until(is_woken)


async def test_polls_health_checks_and_unauthorized_requests_do_not_wake_the_service(sleeper):
    for path, headers in (("/api/kernels", TAB), ("/health", {}), ("/health", {"accept": "text/html"})):
        assert "sleeps" in (await make_visitor().get(path, headers=headers)).text
    await private(sleeper)
    middleware.GATE._kept.clear()
    assert (await make_visitor().post("/")).status_code == 401
    assert (await make_visitor().post("/", headers=bearer("dms_" + "0" * 64))).status_code == 401
    assert not await run_sync(is_woken)


async def test_publishing_warns_that_any_visitor_can_wake_the_service(sleeper):
    answer = await run_sync(sleeper.ask, verb="publish", EnsembleID="shop", Port=80, Access="everybody")
    assert "any visitor can wake it" in answer["Warning"]


async def test_repeated_polling_by_a_browser_tab_does_not_count_as_use(shop):
    await run_sync(shop.run, web=make_service())

    async def last_use_after(path, headers, method="GET"):
        assert (await make_visitor().request(method, path, headers=headers)).is_success
        await meter.METER._storing
        return load_last_uses([shop.row.pk])[shop.row.pk]

    await last_use_after("/lab/api/workspaces/default", TAB, "PUT")
    first = await last_use_after("/api/kernels?1798650000000", TAB)
    assert await last_use_after("/lab/api/workspaces/default", TAB, "PUT") == first
    assert await last_use_after("/api/kernels?1798650010000", TAB) == first
    assert await last_use_after("/healthz", {}) == first
    assert await last_use_after("/api/contents/notes.md?1798650020000", TAB) > first


def test_idle_editor_messages_count_as_polling_but_typing_does_not():
    polls, periods = PollDetector(100), {13: 5, 233: 1, 1_050: 5, 199: 60}
    sent = [
        (size, second) for second in range(300) for size, period in periods.items() if not second % period
    ]
    assert {second for size, second in sent if not polls.detect_poll_message(bytes(size), second)} == {0}
    keys = [polls.detect_poll_message(bytes(102), 300 + number / 4) for number in range(20)]
    assert not keys[0] and not any(keys[5:])
    assert not any(polls.detect_poll_message(bytes(700), 400 + 120 * run) for run in range(3))


async def test_recording_use_adds_no_query_to_a_request(shop, monkeypatch):
    monkeypatch.setattr(meter, "INTERVAL_S", 10**9)
    monkeypatch.setattr(replicas, "NUMBERS", replace(replicas.NUMBERS, visit_route_s=600))
    await run_sync(shop.run, root={"sleep_after": "30m"}, web=make_service())
    await make_visitor().get("/")
    queries, execute = [], CursorWrapper.execute
    monkeypatch.setattr(CursorWrapper, "execute", lambda *given: queries.append(given[1]) or execute(*given))
    assert (await make_visitor().get("/")).is_success
    assert not [query for query in queries if "deployments_" in query]


async def test_request_goes_to_the_replica_with_the_fewest_open_requests(shop):
    await run_sync(shop.run, web=make_service(replicas=3))
    program, headers = make_visitor(), bearer(await private(shop))
    await program.get("/", headers=headers)
    asking = [asyncio.create_task(program.get("/slow", headers=headers)) for _ in range(8)]
    await until(lambda: len(shop.heard) == 9)
    (freest,) = {(await program.get("/", headers=headers)).text for _ in range(5)}
    shop.slow.set()
    counts = Counter(answer.text for answer in await asyncio.gather(*asking))
    assert counts.pop(freest) == 2 and set(counts.values()) == {3}


async def test_service_token_works_as_bearer_token_and_is_not_forwarded(shop):
    await run_sync(shop.run, web=make_service())
    token = await private(shop)
    for address in ("http://shop.localhost/", "http://127.0.0.1/api/v1/deployments/"):
        assert (
            await make_visitor().get(address, headers=bearer(token) | {"x-api-key": token})
        ).text == "web 1"
    assert not any(token in head for head in shop.heard)


async def test_only_bearer_tokens_of_the_service_itself_are_forwarded(shop):
    await run_sync(shop.run, web=make_service())
    token = (await run_sync(shop.ask, verb="open/token/new", EnsembleID="shop", Port=80))["Token"]
    bob = await run_sync(shop.people.identity, name="bob")
    of_api = (
        await run_sync(invoke, identity=bob, path="/dms/token/new", payload={"Name": "ci"}, source="rest")
    ).wire()["Token"]
    for beside in ({}, {"x-dms-token": token}):
        for key, passes in (
            ("sk-own", True),
            ("ab" * 32, True),
            (of_api, False),
            (token, False),
            (token[:-3], False),
        ):
            assert (await make_visitor().get("/", headers=bearer(key) | beside)).is_success
            assert (key in shop.heard[-1]) == passes


async def test_requests_and_errors_count_for_their_service_and_token(shop):
    await run_sync(shop.run, web=make_service())
    await make_visitor().get("/")
    token = await private(shop, Name="chat")
    await make_visitor().get("/", headers=bearer(token))
    shop.mute = {"web"}
    await make_visitor().post("/", headers=bearer(token))
    await until(lambda: sum(TrafficHour.objects.values_list("requests", flat=True)) == 3)
    bob = await run_sync(shop.people.identity, name="bob")
    web = (await run_sync(summarize_traffic, identity=bob, deployment=shop.row, now=timezone.now()))["web"]
    assert {name: (sums.requests, sums.failed) for name, sums in web.callers.items()} == {
        "Without a token": (1, 0),
        f"chat ({token[:12]})": (2, 1),
    }
    assert 0 < web.whole.mean_s <= web.whole.longest_s
