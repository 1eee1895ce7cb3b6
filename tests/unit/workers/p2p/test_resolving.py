"""A /dnsaddr name lists addresses of many peers and transports: the right peer is reached by one that works."""

import socket
import threading
from collections.abc import Iterator
from typing import Any

import pytest

pytest.importorskip("libp2p")

import dns.resolver

from capabilities.key.rules.keys import PrivateKey
from node.actors.rules.envelope import Envelope
from node.peers.rules.delivery import Unreachable
from tests.support.node.p2p_hosts import RunningHost, record_results, run_hosts
from tests.support.services import find_free_port

dns_resolver = pytest.importorskip("multiaddr.resolvers.dns")
main = pytest.importorskip("workers.p2p.loop.main")
pytestmark = [pytest.mark.ci, pytest.mark.xdist_group("libp2p"), pytest.mark.usefixtures("short_intervals")]
NAME = "/dnsaddr/sites.example"


class Records:
    """The only name server there is: what it lists for the one name, as the TXT records of a zone."""

    def __init__(self, *listed: str) -> None:
        self.listed = listed

    async def resolve(self, name: str, kind: str) -> list[Any]:
        assert (name, kind) == ("_dnsaddr.sites.example", "TXT")
        return [type("Record", (), {"strings": [f"dnsaddr={one}".encode()]}) for one in self.listed]


def host_with(make: Any, monkeypatch: pytest.MonkeyPatch, *listed: str) -> RunningHost:
    """A host for which the name leads to these addresses; all but the records is the library's own."""
    parts = record_results(monkeypatch, main, "build_host")
    host: RunningHost = make()
    resolver = dns_resolver.DNSResolver()
    resolver._resolver = Records(*listed)
    parts[0].host.get_network().dns_resolver = resolver
    return host


@pytest.mark.release
def test_dnsaddr_resolves_to_the_right_peer_and_a_working_transport(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with run_hosts() as make, socket.create_server(("127.0.0.1", 0)) as silent:
        there, other = make(), make()
        whose = f"/p2p/{there.peer_id}"
        place = there.addresses[0].removesuffix(whose)
        here = host_with(
            make,
            monkeypatch,
            other.addresses[0],
            f"{place}/wss{whose}",
            f"{there.addresses[1].removesuffix(whose)}/webtransport{whose}",
            f"/ip4/127.0.0.1/tcp/1{whose}",
            f"/ip4/127.0.0.1/tcp/{silent.getsockname()[1]}{whose}",
            there.addresses[0],
        )
        reply = Envelope.parse(here.send_envelope(f"{NAME}{whose}", here.envelope(there.handle)))
        assert reply.sender == there.handle
        assert here.peers()[there.peer_id]["addresses"] == [place]


def test_dnsaddr_without_an_entry_for_the_peer_fails_at_the_resolve_step(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with run_hosts() as make:
        other = make()
        whose = f"/p2p/{PrivateKey.generate().public.peer_id()}"
        here = host_with(make, monkeypatch, other.addresses[0], f"/ip4/127.0.0.1/tcp/1/wss{whose}")
        with pytest.raises(Unreachable, match="no address that can be dialled") as fault:
            here.send_envelope(f"{NAME}{whose}", here.envelope(other.handle))
        assert fault.value.step == "resolve"


@pytest.fixture
def failing_name_server(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """The only name server there is fails at every name."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", find_free_port(socket.SOCK_DGRAM)))

        def fails() -> None:
            question, who = server.recvfrom(512)
            while question:
                # What it does not know it says it does not know: `nobody`. At all else it fails.
                code = b"\x81\x83" if b"nobody" in question else b"\x81\x82"
                server.sendto(question[:2] + code + question[4:], who)
                question, who = server.recvfrom(512)

        def configured(resolver: Any, _: object) -> None:
            resolver.port = server.getsockname()[1]
            resolver.nameservers = ["127.0.0.1"]

        monkeypatch.setattr(dns.resolver.BaseResolver, "read_resolv_conf", configured)
        answering = threading.Thread(target=fails, daemon=True)
        answering.start()
        yield
        server.sendto(b"", server.getsockname())
        answering.join(10.0)


@pytest.mark.release
@pytest.mark.usefixtures("failing_name_server")
def test_unresolvable_name_is_reported_and_does_not_end_the_host() -> None:
    with run_hosts() as make:
        here = make()
        for name in ("two.example", "nobody.example"):
            address = f"/dns4/{name}/tcp/1/p2p/{PrivateKey.generate().public.peer_id()}"
            with pytest.raises(Unreachable, match="the name does not resolve") as error:
                here.send_envelope(address, here.envelope(here.handle))
            assert error.value.step == "resolve"
        assert not here.ended
