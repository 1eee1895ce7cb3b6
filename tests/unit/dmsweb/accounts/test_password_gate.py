"""The gate before whatever checks a password: which attempts come in, in what order, and what the others hear."""

import asyncio
import time
from dataclasses import replace
from unittest.mock import patch

import pytest
from django.urls import reverse

from capabilities.config.numbers import NUMBERS
from dmsweb.accounts.password import middleware
from dmsweb.accounts.password.gate import PasswordCheckQueue, PasswordGate
from dmsweb.api.limits import BodyLimit

QUICK = replace(NUMBERS, password_checks_per_s=1000.0, password_refusal_min_s=0.0)


class Clock:
    """A clock that is set by hand."""

    def __init__(self):
        self.now = 100.0

    def __call__(self):
        return self.now


@pytest.fixture
def clock():
    return Clock()


def scope(path="/login/", method="POST", address="192.0.2.1"):
    return {"type": "http", "method": method, "path": path, "client": (address, 1), "headers": []}


class Inside:
    """An application that answers when it is told to."""

    def __init__(self, status=200):
        self.status, self.came, self.go = status, 0, asyncio.Event()

    async def __call__(self, scope, receive, send):
        self.came += 1
        await self.go.wait()
        await send({"type": "http.response.start", "status": self.status, "headers": []})
        await send({"type": "http.response.body", "body": b""})


async def ask(gate, sent=None, body=b"", **kwargs):
    said = [] if sent is None else sent

    async def send(message):
        said.append(message)

    async def receive():
        return {"type": "http.request", "body": body} if body is not None else await asyncio.Future()

    await gate(scope(**kwargs), receive, send)
    return said[0]


def gate_for(application, numbers=QUICK):
    return PasswordGate(
        application,
        checks=middleware.is_password_path,
        answer=middleware.render_busy_response,
        numbers=numbers,
    )


async def test_password_checks_start_at_spaced_intervals(clock):
    places = PasswordCheckQueue(replace(NUMBERS, password_checks_per_s=4.0), clock)
    assert [await places.acquire_slot(f"192.0.2.{number}") for number in range(3)] == [0.0, 0.25, 0.5]
    clock.now += 10
    assert await places.acquire_slot("192.0.2.9") == 0.0


async def test_concurrent_password_checks_are_limited_to_the_slot_count(clock):
    places = PasswordCheckQueue(clock=clock)
    taken = [
        await places.acquire_slot(f"192.0.2.{number}")
        for number in range(NUMBERS.password_checks_at_once + 3)
    ]
    assert [wait is None for wait in taken] == [False] * NUMBERS.password_checks_at_once + [True] * 3
    places.release_slot()
    assert await places.acquire_slot("198.51.100.1") is not None


async def test_new_address_gets_a_slot_despite_many_repeating_addresses(clock):
    places = PasswordCheckQueue(clock=clock)
    crowd = [f"192.0.2.{number}" for number in range(50)]
    leaves: list[float] = []
    for turn in range(3_000):
        clock.now += 0.02
        while leaves and leaves[0] <= clock.now:
            places.release_slot()
            leaves.pop(0)
        wait = await places.acquire_slot(crowd[turn % 50])
        if wait is not None:
            leaves.append(clock.now + wait + 0.3)
        if turn > 700 and turn % 150 == 0:
            wait = await places.acquire_slot(f"198.51.100.{turn // 150}")
            assert wait is not None
            assert wait <= NUMBERS.password_checks_at_once / NUMBERS.password_checks_per_s
            leaves.append(clock.now + wait + 0.3)
            leaves.sort()


async def test_addresses_that_ignore_refusals_are_throttled_together_until_they_pause(clock):
    queue = PasswordCheckQueue(clock=clock)

    async def flood(seconds):
        admitted = 0
        for turn in range(50 * seconds):
            clock.now += 0.02
            if await queue.acquire_slot(f"192.0.2.{turn % 50}") is not None:
                admitted += 1
                queue.release_slot()
        return admitted

    await flood(20)
    assert 0 < await flood(100) <= 100 * NUMBERS.password_checks_per_s / 2
    assert await queue.acquire_slot("198.51.100.1") is not None
    clock.now += 61
    assert None not in [await queue.acquire_slot(f"192.0.2.{number}") for number in range(3)]


async def test_flooding_addresses_are_throttled_and_an_address_that_pauses_is_admitted(clock):
    queue = PasswordCheckQueue(clock=clock)
    await queue.acquire_slot("198.51.100.1")
    admitted_by_second = [0, 0, 0, 0]
    for turn in range(200):
        clock.now += 0.02
        if await queue.acquire_slot(f"192.0.2.{turn % 50}") is not None:
            admitted_by_second[turn // 50] += 1
            queue.release_slot()
    assert sum(admitted_by_second[1:]) <= 1 + 3 * NUMBERS.password_checks_of_flood_per_s
    assert await queue.acquire_slot("198.51.100.1") is not None


async def test_waiting_attempts_of_a_flood_are_dropped_before_their_passwords_are_checked():
    inside = Inside()
    inside.go.set()
    gate = gate_for(inside, replace(QUICK, password_checks_per_s=2.0, password_checks_at_once=4))
    addresses = ["198.51.100.1", "192.0.2.0", "192.0.2.1", "198.51.100.2"]
    addresses += [f"192.0.2.{turn % 10}" for turn in range(2, 30)]
    answers = await asyncio.gather(*(ask(gate, address=address) for address in addresses))
    assert [answer["status"] for answer in answers[:4]] == [200, 429, 429, 200]


async def test_single_address_cannot_take_all_slots(clock):
    places = PasswordCheckQueue(clock=clock)
    taken = [await places.acquire_slot("192.0.2.1") for _ in range(NUMBERS.password_checks_at_once)]
    assert taken.count(None) >= NUMBERS.password_checks_at_once / 2
    assert await places.acquire_slot("192.0.2.2") is not None


async def test_two_processes_share_the_rate_limit_and_the_queue(clock):
    both = [
        PasswordCheckQueue(replace(NUMBERS, password_checks_per_s=4.0, password_checks_at_once=3), clock)
        for _ in range(2)
    ]
    waits = [await both[number % 2].acquire_slot(f"192.0.2.{number}") for number in range(6)]
    assert waits == [0.0, 0.25, 0.5, 0.75, None, None]


def test_excess_attempts_get_429_without_reaching_the_application():
    async def run():
        inside = Inside()
        gate = gate_for(inside)
        tasks = [
            asyncio.create_task(ask(gate, address=f"192.0.2.{number}"))
            for number in range(NUMBERS.password_checks_at_once + 1)
        ]
        done, waiting = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED, timeout=10)
        (refused,) = [task.result() for task in done]
        inside.go.set()
        answers = [await task for task in waiting]
        assert inside.came == len(answers) == NUMBERS.password_checks_at_once
        assert {answer["status"] for answer in answers} == {200}
        assert (await ask(gate, address="198.51.100.1"))["status"] == 200
        return refused

    middleware.render_busy_response()  # rendered before: nothing else is needed
    with patch("django.db.backends.base.base.BaseDatabaseWrapper.cursor", side_effect=AssertionError):
        refused = asyncio.run(run())
    assert refused["status"] == 429
    headers = dict(refused["headers"])
    assert int(headers[b"retry-after"]) >= 1
    assert headers[b"content-security-policy"]
    assert b"Too many passwords" in middleware.render_busy_response()[1]
    assert b"Log out" not in middleware.render_busy_response()[1]


def test_login_takes_no_slot_until_its_body_has_arrived():
    async def run():
        inside = Inside()
        inside.go.set()
        gate = BodyLimit(gate_for(inside))
        halves = [
            asyncio.create_task(ask(gate, body=None, address=f"192.0.2.{number}"))
            for number in range(NUMBERS.password_checks_at_once)
        ]
        await asyncio.sleep(0)  # they begin
        whole = await ask(gate, address="198.51.100.1")
        for half in halves:
            half.cancel()
        late = await ask(BodyLimit(gate_for(inside, replace(QUICK, request_body_timeout_s=0.0))), body=None)
        return whole["status"], late["status"], inside.came

    assert asyncio.run(run()) == (200, 408, 1)


def test_gate_passes_the_buffered_body_to_the_application():
    read = []

    async def application(scope, receive, send):
        read.append(await receive())
        await send({"type": "http.response.start", "status": 302, "headers": []})

    asyncio.run(ask(gate_for(application), body=b"password=x"))
    assert read == [{"type": "http.request", "body": b"password=x", "more_body": False}]


def test_slot_is_released_when_the_application_raises():
    async def broken(scope, receive, send):
        raise RuntimeError("broken")

    async def run():
        gate = gate_for(broken)
        for number in range(NUMBERS.password_checks_at_once * 2):
            with pytest.raises(RuntimeError):
                await ask(gate, address=f"192.0.2.{number}")

    asyncio.run(run())


def test_failed_login_response_is_delayed_but_successful_login_is_not():
    async def took(status, least_s=0.2):
        inside = Inside(status)
        inside.go.set()
        began = time.monotonic()
        await ask(gate_for(inside, replace(QUICK, password_refusal_min_s=least_s)))
        return time.monotonic() - began

    assert asyncio.run(took(200)) >= 0.2
    assert asyncio.run(took(429)) >= 0.2
    assert asyncio.run(took(302, 30.0)) < 30.0


def test_requests_without_a_password_bypass_the_gate():
    async def run():
        inside = Inside()
        inside.go.set()
        gate = gate_for(inside)
        for _ in range(NUMBERS.password_checks_at_once * 2):
            for way in ({"method": "GET"}, {"path": "/logout/"}, {"path": "/deployments/"}):
                assert (await ask(gate, **way))["status"] == 200

    asyncio.run(run())


@pytest.mark.parametrize(
    ("name", "args"),
    [
        ("login", ()),
        ("account_login", ()),
        ("account_reauthenticate", ()),
        ("account_change_password", ()),
        ("account_set_password", ()),
        ("account_reset_password_from_key", ("1", "set-password")),
        ("invited", ("secret",)),
    ],
)
def test_every_path_that_hashes_a_password_is_gated(name, args):
    assert middleware.is_password_path(reverse(name, args=args))


@pytest.mark.parametrize(
    "path", ["/", "/login/link/x", "/account/2fa/authenticate/", "/api/v1/actor/send", "/x/login/"]
)
def test_paths_that_hash_no_password_are_not_gated(path):
    assert not middleware.is_password_path(path)


def test_gate_is_installed_in_the_asgi_application():
    from dmsweb.asgi import site

    layers = [site.application_mapping["http"]]
    while hasattr(layers[-1], "_application"):
        layers.append(layers[-1]._application)
    assert any(isinstance(layer, PasswordGate) for layer in layers)
