"""A wait reads after live updates, and still ends if they are lost or unavailable."""

import json
import math
import threading
from collections.abc import Iterator
from contextlib import closing
from itertools import count, islice
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from websockets.http11 import Request, Response
from websockets.sync.server import ServerConnection, serve

from dmsweb.cli.common.session import Session
from dmsweb.cli.deployments.waiting import EventPrinter
from dmsweb.client import waiting
from dmsweb.client.waiting import LiveSubscription, watch_site
from dmsweb.home import Home
from tests.support.flaky_link import run_flaky_link

GROUP = "deployment.abc"
TIMEOUT_S = 30


class LiveServer:
    """The site's end of the socket. `fault` says how it fails."""

    session: Session

    def __init__(self) -> None:
        self.fault = ""
        self.handshakes = 0
        self.sockets: list[ServerConnection] = []

    def check_handshake(self, socket: ServerConnection, request: Request) -> Response | None:
        self.handshakes += 1
        return socket.respond(404, "") if self.fault == "no upgrade" else None

    def handle_socket(self, socket: ServerConnection) -> None:
        self.sockets.append(socket)
        for message in socket:
            if self.fault == "closed":
                return
            if self.fault != "silent":
                groups = [] if self.fault == "refused" else json.loads(message)["subscribe"]
                socket.send(json.dumps({"subscribed": groups}))

    def announce_change(self) -> None:
        self.sockets[-1].send(json.dumps({"changed": [GROUP]}))


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[LiveServer]:
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    monkeypatch.setattr(waiting, "POLL_S", 0.001)
    monkeypatch.setattr(waiting, "RECHECK_S", math.inf)
    monkeypatch.setattr(waiting, "HANDSHAKE_TIMEOUT_S", TIMEOUT_S)
    live = LiveServer()
    with serve(live.handle_socket, "127.0.0.1", 0, process_request=live.check_handshake) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{server.socket.getsockname()[1]}"
        live.session = Session(home=Home(tmp_path), url=url, token="token")
        yield live


def test_quiet_job_is_read_only_before_and_after_subscribing(site: LiveServer) -> None:
    wake_if = Mock(side_effect=[False] * 20 + [KeyboardInterrupt])
    fetch = Mock(side_effect=lambda: site.handshakes)
    handshakes_at_read: list[int] = []
    with pytest.raises(KeyboardInterrupt):
        handshakes_at_read.extend(watch_site(site.session, GROUP, fetch, wake_if=wake_if))
    assert handshakes_at_read == [0, 1]
    assert site.sockets[0].wait_closed(TIMEOUT_S)


def test_quiet_wait_ends_at_its_timeout(site: LiveServer) -> None:
    assert len(list(watch_site(site.session, GROUP, Mock(), 0.1))) <= 3


def test_burst_of_updates_wakes_the_wait_once(site: LiveServer) -> None:
    with closing(LiveSubscription(site.session, GROUP)) as subscription:
        assert subscription.wait_for_change(0)
        for _ in range(20):
            site.announce_change()
        assert site.sockets[0].ping().wait(TIMEOUT_S)  # so all have arrived
        assert subscription.wait_for_change(0)
        assert not subscription.wait_for_change(0)


def test_lost_update_only_delays_the_read(site: LiveServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waiting, "RECHECK_S", 0.01)
    assert list(islice(watch_site(site.session, GROUP, count().__next__), 4)) == [0, 1, 2, 3]


@pytest.mark.parametrize("fault", ["no upgrade", "closed", "silent", "refused"])
def test_wait_polls_without_a_subscription(
    site: LiveServer, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    site.fault = fault
    monkeypatch.setattr(waiting, "RECONNECT_S", math.inf)
    if fault == "silent":
        monkeypatch.setattr(waiting, "HANDSHAKE_TIMEOUT_S", 0.1)
    assert list(islice(watch_site(site.session, GROUP, count().__next__), 4)) == [0, 1, 2, 3]
    assert site.handshakes <= 1


def test_subscription_returns_after_a_restart(site: LiveServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waiting, "RECONNECT_S", 0)
    with closing(LiveSubscription(site.session, GROUP)) as subscription:
        assert subscription.wait_for_change(0)
        site.sockets[0].close()
        assert subscription.wait_for_change(TIMEOUT_S)
        assert [subscription.wait_for_change(0) for _ in range(2)] == [True, False]
        site.announce_change()
        assert subscription.wait_for_change(TIMEOUT_S)


def test_subscription_drops_a_connection_that_has_gone_silent(
    site: LiveServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(waiting, "RECHECK_S", 0)
    monkeypatch.setattr(waiting, "RECONNECT_S", 0)
    with run_flaky_link(site.session.url) as link:
        site.session.url = link.url
        with closing(LiveSubscription(site.session, GROUP)) as subscription:
            subscription.wait_for_change(0)
            link.silence()
            for _ in range(3):  # a ping, its missing answer, and the new connection
                subscription.wait_for_change(0)
    assert site.handshakes == 2


def test_postponed_steps_and_a_long_silence_wake_the_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Mock(return_value=0.0)
    monkeypatch.setattr("dmsweb.cli.deployments.waiting.time", Mock(monotonic=clock))
    session: Any = Mock(pages=Mock(return_value=[]))
    printer = EventPrinter(session, "abc")
    printer.print_new_events()
    printer.print_new_events()
    assert not printer.is_due()
    clock.return_value = 1.0
    assert printer.is_due()
    printer.print_new_events()
    clock.return_value = 8.0
    assert not printer.is_due()
    clock.return_value = 9.0
    assert printer.is_due()
