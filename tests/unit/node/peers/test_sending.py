"""Messages to another site: delivered, refused there, or unreachable at a named step."""

import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.keys import PrivateKey
from capabilities.rules.refusal import Refusal
from node.models import Peer, PeerEvent
from node.peers.rules.addresses import AddressRecord, append_certificate_pin
from node.peers.rules.delivery import RefusedThere, ResponseBytes, Unreachable
from node.peers.services import sending
from node.peers.services.peers import upsert_peer
from tests.support.node.fake_site import ADDRESS, FakeSite, make_reachable
from tests.support.node.messaging import create_local_site
from tests.support.tls_proxy import run_tls_proxy
from workers.transport import https
from workers.transport.https import HttpsTransport

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
# For what answers at once, unless the machine is busy with something else.
PATIENCE_S = 30.0
# The kernel drops each packet whose TTL is below this option of a socket. Python has no name for it.
IP_MINTTL = 21


@pytest.fixture
def here():
    with create_local_site() as made:
        yield made


@pytest.fixture
def there(here):
    with make_reachable(FakeSite(lambda envelope: {"Heard": envelope.payload()})) as other:
        yield other


class Clock:
    """The time that a sender sees: it goes on while it pauses, and at no other moment."""

    def __init__(self) -> None:
        self.now = 0.0

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.now += seconds


@pytest.fixture
def only_pauses_take_time(monkeypatch):
    monkeypatch.setattr(sending, "time", Clock())


def known(other: FakeSite) -> Peer:
    return upsert_peer(other.record(), Peer.Via.JOINED)


def test_answer_from_a_known_site_marks_it_reachable(there):
    peer = known(there)
    for name in (there.did, there.actor.host, "there", str(there.actor), ADDRESS):
        answer = sending.invoke_peer(sending.resolve_peer_destination(name), "/test/x", {"a": 1})
        assert (answer.payload, answer.did, answer.address) == ({"Heard": {"a": 1}}, there.did, ADDRESS)
    peer.refresh_from_db()
    assert (peer.state, peer.used_address, peer.last_error) == ("reachable", ADDRESS, "")


def test_unknown_site_fails_at_the_address_step(here):
    stranger = FakeSite()
    with pytest.raises(Unreachable) as missing:
        sending.resolve_peer_destination(stranger.did)
    assert missing.value.step == "address"
    assert "join" in missing.value.hint
    for nonsense in ("", "nobody", "did:key:nonsense", "{}x", '{"id": 1}'):
        with pytest.raises(Refusal):
            sending.resolve_peer_destination(nonsense)


def test_sending_to_the_own_site_is_refused(here):
    with pytest.raises(Refusal) as refused:
        sending.invoke_peer(sending.resolve_peer_destination(here.node.identity.did), "/test/echo", {})
    assert refused.value.code == "own_site"


def test_remote_refusal_names_the_missing_capability(there):
    def no(envelope):
        raise Refusal("not_authorized", "no token for /x", status=403, hint="ask", capability="/x")

    there.answer = no
    with pytest.raises(RefusedThere) as refused:
        sending.invoke_peer(sending.build_peer_destination(known(there)), "/x", {})
    assert (refused.value.code, refused.value.status) == ("not_authorized", 403)
    assert refused.value.members["capability"] == "/x"
    assert refused.value.members["signed"] is True
    assert Peer.objects.get().state == "reachable"


def test_answer_from_the_wrong_identity_counts_as_unreachable(there):
    peer = known(there)
    there.key = PrivateKey.generate()
    with pytest.raises(Unreachable, match="somebody else answers"):
        sending.invoke_peer(sending.build_peer_destination(peer), "/x", {})
    assert Peer.objects.get().state == "unreachable"


def test_only_unhandled_messages_are_resent(there, only_pauses_take_time):
    peer = known(there)
    there.failures = [
        Unreachable("connect", "no connection", again=True),
        Unreachable("http", "503", again=True),
    ]
    assert sending.invoke_peer(sending.build_peer_destination(peer), "/x", {}).payload == {"Heard": {}}
    there.failures = [Unreachable("answer", "it did not answer")]
    with pytest.raises(Unreachable) as lost:
        sending.invoke_peer(sending.build_peer_destination(peer), "/x", {})
    assert (lost.value.code, lost.value.status) == ("no_answer", 504)
    assert len(there.seen) == 1
    there.failures = [Unreachable("connect", "no connection", again=True)] * 100
    with pytest.raises(Unreachable):
        sending.invoke_peer(sending.build_peer_destination(peer), "/x", {}, timeout_s=1.0)
    assert 90 < len(there.failures) < 98


def test_attempt_cut_short_by_expiry_does_not_hide_the_earlier_error(there):
    there.failures = [
        Unreachable("tls", "another peer answers there", again=True),
        *[Unreachable("connect", "it took more than 0.1 s", again=True)] * 20,
    ]
    with pytest.raises(Unreachable, match="another peer answers there") as found:
        sending.invoke_peer(sending.build_peer_destination(known(there)), "/x", {}, timeout_s=1.0)
    assert found.value.step == "tls"


def test_retries_use_jittered_backoff_until_the_message_expires(there, only_pauses_take_time):
    there.failures = [Unreachable("connect", "no connection", again=True)] * 4
    assert sending.invoke_peer(
        sending.build_peer_destination(known(there)), "/x", {}, timeout_s=8.0
    ).payload == {"Heard": {}}
    pauses = [[sending.compute_send_backoff_s(attempt) for attempt in range(12)] for _ in range(20)]
    assert all(0.125 <= series[0] <= 0.25 and 2.5 <= series[11] <= 5.0 for series in pauses)
    assert len({series[3] for series in pauses}) > 1


def test_an_address_that_cannot_work_is_given_up_at_once(there, monkeypatch):
    peer = upsert_peer(there.record(addresses=["http://127.0.0.1:1", ADDRESS]), Peer.Via.JOINED)
    there.failures = [Unreachable("tls", "another certificate", again=True, lasting=True)]
    assert sending.invoke_peer(sending.build_peer_destination(peer), "/x", {}).address == ADDRESS
    rounds: list[int] = []

    def pause(attempt):
        rounds.append(attempt)
        return 0.1

    monkeypatch.setattr(sending, "compute_send_backoff_s", pause)
    there.failures = [Unreachable("resolve", "no such name", again=True, lasting=True)] * 2
    with pytest.raises(Unreachable) as nowhere:
        sending.invoke_peer(sending.build_peer_destination(peer), "/x", {})
    assert nowhere.value.step == "resolve"
    assert rounds == [0]


def test_the_next_address_is_tried(there):
    peer = upsert_peer(there.record(addresses=["http://127.0.0.1:1", ADDRESS]), Peer.Via.JOINED)
    there.failures = [Unreachable("connect", "no connection", again=True)]
    assert sending.invoke_peer(sending.build_peer_destination(peer), "/x", {}).address == ADDRESS
    peer.refresh_from_db()
    assert sending.build_peer_destination(peer).addresses[0] == ADDRESS


def test_older_address_record_does_not_replace_a_newer_one(there):
    old, new = there.record(name="old"), there.record(name="new")
    upsert_peer(new, Peer.Via.JOINED)
    upsert_peer(old, Peer.Via.HELLO)
    assert Peer.objects.get().name == "new"


class Served:
    """Answers every connection with the same bytes, after reading a little."""

    def __init__(self, answer: bytes, *, hold_s: float = 0.0) -> None:
        self._socket = socket.create_server(("127.0.0.1", 0))
        self.port = self._socket.getsockname()[1]
        self._answer, self._hold_s = answer, hold_s
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while True:
            try:
                connection, _ = self._socket.accept()
            except OSError:
                return
            with connection:
                # What is left unread at the end would reset the connection. TLS begins with 22, and waits then.
                heard = b""
                while not heard.endswith(b"{}") and not heard.startswith(b"\x16"):
                    heard += connection.recv(65_536) or b"{}"
                time.sleep(self._hold_s)
                connection.sendall(self._answer)

    def close(self) -> None:
        self._socket.close()


def http(status: str, body: bytes = b"", *headers: str) -> bytes:
    lines = [f"HTTP/1.1 {status}", f"Content-Length: {len(body)}", "Connection: close", *headers]
    return "\r\n".join(lines).encode() + b"\r\n\r\n" + body


def failure(address: str, timeout_s: float = PATIENCE_S) -> Unreachable:
    with pytest.raises(Unreachable) as found:
        HttpsTransport().send_envelope(b"{}", address, "invoke", timeout_s, PATIENCE_S)
    return found.value


def test_each_step_that_fails_is_named():
    assert failure("https://nowhere.invalid").step == "resolve"
    with socket.socket() as held:  # nobody listens at its port, and nobody else gets it meanwhile
        held.bind(("127.0.0.1", 0))
        refused = failure(f"http://127.0.0.1:{held.getsockname()[1]}")
    assert (refused.step, refused.again) == ("connect", True)
    assert refused.detail.endswith("cannot be reached: no connection (Connection refused)")
    with pytest.raises(Refusal, match="plain HTTP"):
        HttpsTransport().send_envelope(b"{}", "http://192.0.2.1", "invoke", 1.0, 3.0)


@pytest.mark.parametrize(
    ("answer", "step", "again"),
    [
        (http("404 Not Found", b"<html>"), "http", False),
        (http("502 Bad Gateway"), "http", True),
        (http("302 Found", b"", "Location: http://127.0.0.1:1/"), "http", False),
        (http("200 OK", b"x" * 1_048_577), "http", False),
        (
            http("503 Service Unavailable", b'{"type": "urn:dms:problem:mailbox_full", "detail": "x"}'),
            "http",
            True,
        ),
        (b"", "answer", False),
    ],
)
def test_non_dms_http_response_is_reported_as_a_failed_step(answer, step, again):
    served = Served(answer)
    try:
        found = failure(f"http://127.0.0.1:{served.port}")
    finally:
        served.close()
    assert (found.step, found.again) == (step, again)


def test_plain_server_fails_at_tls_step_and_silent_server_at_answer_step():
    served = Served(b"hello, this is no TLS", hold_s=0.5)
    try:
        assert failure(f"https://127.0.0.1:{served.port}").step == "tls"
        assert failure(f"http://127.0.0.1:{served.port}", 0.2).step == "answer"
    finally:
        served.close()


def test_certificate_is_accepted_when_its_authority_is_trusted(tmp_path, monkeypatch):
    served = Served(http("200 OK", b"{}"))
    with run_tls_proxy(tmp_path) as proxy:
        proxy.upstream = ("127.0.0.1", served.port)
        address = f"https://localhost:{proxy.port}"
        assert failure(address).step == "tls"
        monkeypatch.setenv("DMS_PEER_CA", str(proxy.certificate))
        assert HttpsTransport().send_envelope(b"{}", address, "invoke", PATIENCE_S, PATIENCE_S) == b"{}"
        assert failure(f"https://127.0.0.1:{proxy.port}").step == "tls"
    served.close()


def test_response_records_its_host_and_source_address():
    served = Served(http("200 OK", b"{}"))
    try:
        answer = HttpsTransport().send_envelope(
            b"{}", f"http://localhost:{served.port}", "invoke", PATIENCE_S, PATIENCE_S
        )
    finally:
        served.close()
    assert (answer.host, answer.source) == ("localhost", "127.0.0.1")


def test_source_address_is_stored_only_from_the_sites_own_signed_answer(there, monkeypatch):
    peer, signed = known(there), there.send_envelope
    monkeypatch.setattr(
        there,
        "send_envelope",
        lambda *given: ResponseBytes.from_origin(FakeSite().send_envelope(*given), "nas", "10.0.0.9"),
    )
    with pytest.raises(Unreachable, match="somebody else answers"):
        sending.invoke_peer(sending.build_peer_destination(peer), "/test/x", {})
    assert Peer.objects.get().answered_from == ""
    monkeypatch.setattr(
        there,
        "send_envelope",
        lambda *given: ResponseBytes.from_origin(signed(*given), "Lab.example", "10.0.0.5"),
    )
    sending.invoke_peer(sending.build_peer_destination(peer), "/test/x", {})
    assert list(Peer.objects.values_list("answered_as", "answered_from")) == [("lab.example", "10.0.0.5")]


def test_unsigned_refusal_is_marked_as_unsigned():
    served = Served(
        http("404 Not Found", b'{"type": "urn:dms:problem:unknown_receiver", "detail": "not me"}')
    )
    try:
        with pytest.raises(RefusedThere) as refused:
            HttpsTransport().send_envelope(
                b"{}", f"http://127.0.0.1:{served.port}", "send", PATIENCE_S, PATIENCE_S
            )
    finally:
        served.close()
    assert (refused.value.code, refused.value.members["signed"]) == ("unknown_receiver", False)


def test_another_site_at_the_address_counts_as_unreachable_and_shows_no_identifiers():
    served = Served(
        http("404 Not Found", b'{"type": "urn:dms:problem:unknown_receiver", "detail": "this is did:key:z6"}')
    )
    address = f"http://127.0.0.1:{served.port}"
    try:
        with pytest.raises(Unreachable) as failed:
            HttpsTransport().send_envelope(b"{}", address, "invoke", PATIENCE_S, PATIENCE_S)
    finally:
        served.close()
    assert failed.value.detail == f"another site answers at {address}"
    assert failed.value.again and failed.value.lasting


def test_self_signed_certificate_is_accepted_by_its_pinned_fingerprint(tmp_path):
    served = Served(http("200 OK", b"{}"))
    with run_tls_proxy(tmp_path) as proxy:
        proxy.upstream = ("127.0.0.1", served.port)
        address = f"https://127.0.0.1:{proxy.port}"
        assert (
            HttpsTransport().send_envelope(
                b"{}", append_certificate_pin(address, proxy.fingerprint), "invoke", PATIENCE_S, PATIENCE_S
            )
            == b"{}"
        )
        wrong = failure(append_certificate_pin(address, "0" * 64))
        assert (wrong.step, wrong.lasting) == ("tls", True)
        assert "the one in its signed record is 0000" in wrong.detail
        assert "newer record" in wrong.detail
    served.close()


def test_a_changed_certificate_counts_with_a_newer_signed_record_only(there):
    first, second = "1" * 64, "2" * 64
    old = there.record(tls=first)
    peer = upsert_peer(old, Peer.Via.JOINED)
    assert (peer.pin, sending.build_peer_destination(peer).certificate) == (first, first)
    newer = there.record(tls=second)
    altered = newer.document() | {"tls": "3" * 64}
    with pytest.raises(Refusal, match="signature"):
        AddressRecord.parse(altered, now_ns=time.time_ns())
    assert (
        upsert_peer(AddressRecord.parse(newer.document(), now_ns=time.time_ns()), Peer.Via.HELLO).pin
        == second
    )
    upsert_peer(old, Peer.Via.HELLO)
    assert Peer.objects.get().pin == second
    assert "2222" in PeerEvent.objects.latest("pk").text
    with pytest.raises(Refusal, match="not a SHA-256"):
        AddressRecord.parse(newer.document() | {"tls": "x"}, now_ns=time.time_ns())


def test_certificate_pin_is_passed_to_the_transport_with_the_address(there, monkeypatch):
    seen: list[str] = []
    carry = there.send_envelope

    def watched(data: bytes, address: str, verb: str, timeout_s: float, connect_s: float) -> bytes:
        seen.append(address)
        answer: bytes = carry(data, address, verb, timeout_s, connect_s)
        return answer

    monkeypatch.setattr(there, "send_envelope", watched)
    peer = upsert_peer(there.record(tls="1" * 64, addresses=["https://127.0.0.1:7"]), Peer.Via.JOINED)
    assert (
        sending.invoke_peer(sending.build_peer_destination(peer), "/x", None).address == "https://127.0.0.1:7"
    )
    assert seen == ["https://127.0.0.1:7#sha256=" + "1" * 64]


def test_peer_reached_over_an_open_connection_keeps_a_dialable_address(here, there):
    own = f"/ip4/192.0.2.1/tcp/9000/p2p/{there.actor.host}"
    peer = upsert_peer(there.record(addresses=["https://127.0.0.1:7", own]), Peer.Via.HELLO)
    sending.invoke_peer(sending.Destination(there.actor, (f"/p2p/{there.actor.host}",), peer), "/x", None)
    peer.refresh_from_db()
    assert (peer.used_address, peer.way) == (own, "libp2p")


def test_retry_starts_with_another_address_after_a_timeout(here, there):
    own = f"/ip4/192.0.2.1/tcp/9000/p2p/{there.actor.host}"
    peer = upsert_peer(there.record(addresses=["https://127.0.0.1:7", own]), Peer.Via.HELLO)
    assert (
        sending.invoke_peer(sending.Destination(there.actor, tuple(peer.addresses), peer), "/x", None).address
        == "https://127.0.0.1:7"
    )
    there.failures = [Unreachable("answer", "silence", address="https://127.0.0.1:7")]
    with pytest.raises(Unreachable):
        sending.invoke_peer(sending.Destination(there.actor, tuple(peer.addresses), peer), "/x", None)
    assert Peer.objects.get().used_address == own


@pytest.fixture
def kept(monkeypatch):
    """A transport that has kept a connection, the address of its other end, and the socket there."""
    monkeypatch.setattr(https, "NUMBERS", replace(NUMBERS, peer_unacknowledged_s=0.5))
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as pool:
        transport, address = HttpsTransport(), f"http://127.0.0.1:{server.getsockname()[1]}"
        first = pool.submit(transport.handle, address, PATIENCE_S)
        with server.accept()[0] as link:
            link.recv(65_536)
            link.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}")
            assert first.result() == b"{}"
            yield transport, address, link


def test_a_kept_connection_to_a_vanished_machine_ends_before_the_message_expires(kept):
    transport, address, link = kept
    link.setsockopt(socket.IPPROTO_IP, IP_MINTTL, 255)
    with pytest.raises(Unreachable, match="did not answer") as lost:
        transport.send_envelope(b"{}", address, "invoke", PATIENCE_S, PATIENCE_S)
    assert f"within {PATIENCE_S:.0f} s" not in lost.value.detail
    assert not lost.value.again


def test_slow_site_gets_the_full_message_timeout(kept):
    transport, address, _ = kept
    with pytest.raises(Unreachable, match="did not answer within 2 s"):
        transport.send_envelope(b"{}", address, "invoke", 2.0, PATIENCE_S)
