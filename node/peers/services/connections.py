"""Connections to sites: find one by any of its names, introduce this site to it, measure latency and bandwidth."""

import time
from dataclasses import dataclass

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.models import Peer
from node.outside import BandwidthGauge, get_transport
from node.peers.rules.addresses import AddressRecord, append_certificate_pin
from node.peers.rules.delivery import RefusedThere, Unreachable
from node.peers.services import hello
from node.peers.services.peers import issue_own_address_record, upsert_peer
from node.peers.services.sending import (
    Destination,
    PeerResponse,
    build_peer_destination,
    invoke_peer,
    resolve_peer_destination,
    resolve_site_url,
)


@dataclass(frozen=True, slots=True)
class ConnectionResult:
    """The site that answered a hello, and the round trip in milliseconds."""

    did: str
    rtt_ms: float


def connect_to_site(text: str) -> ConnectionResult:
    """Say hello to the site that `text` names: an address, DID, peer id or name. A new site becomes known here.

    Unreachable names the step that failed, RefusedThere means that the site refuses, Refusal that `text` names no site.
    """
    try:
        to = resolve_peer_destination(text)
    except Unreachable as error:
        if error.step != "tls" or (moved := _find_moved_site(text)) is None:
            raise
        to = moved
    if to.is_own_site:
        raise Refusal("own_site", "this is the site itself", status=409)
    if to.peer is None:
        to = _introduce_and_register(to)
    if to.peer is None:
        response = invoke_peer(to, hello.HELLO, None, timeout_s=NUMBERS.peer_hello_timeout_s)
        return ConnectionResult(response.did, response.rtt_ms)
    greeting = hello.greet_peer(to.peer, to)
    return ConnectionResult(greeting.did, greeting.rtt_ms)


def _find_moved_site(url: str) -> Destination | None:
    """Return the known site whose self-signed certificate is served at a new address.

    Only a hello may go there. Any other message for this address is meant for the owner of its name.
    """
    for pin in {peer.pin for peer in Peer.objects.filter(record__isnull=False) if peer.pin}:
        try:
            return resolve_site_url(url, pin)
        except Unreachable as error:
            if error.step != "tls":
                raise
    return None


def send_introduction(to: Destination) -> PeerResponse:
    """Say hello with this site's record to one that is not known here. Its answer does not make it known."""
    payload: dict[str, object] = {"Time": time.time_ns(), "Record": issue_own_address_record().document()}
    return invoke_peer(to, hello.HELLO, payload, timeout_s=NUMBERS.peer_hello_timeout_s)


def _introduce_and_register(to: Destination) -> Destination:
    """Introduce this site to an unknown one, which becomes known here if its answer carries its record."""
    response = send_introduction(to)
    document = response.payload.get("Record") if isinstance(response.payload, dict) else None
    if document is None:
        return to
    record = AddressRecord.parse(document, now_ns=time.time_ns())
    if record.did != to.handle.did:
        raise Refusal("bad_address_record", f"{to.handle.did} answers with the record of {record.did}")
    return Destination(to.handle, to.addresses, upsert_peer(record, Peer.Via.HELLO))


def get_failed_step(refusal: Refusal) -> str:
    """Return the step at which a connection failed; `refused` if the site refused, `address` if none was found."""
    if isinstance(refusal, Unreachable):
        return refusal.step
    return "refused" if isinstance(refusal, RefusedThere) else "address"


def measure_peer_bandwidth_kbps(did: str, timeout_s: float) -> float:
    """Return the bandwidth to a known site in kbit/s; Unreachable says why it cannot be measured."""
    addresses = _list_pinned_addresses(did)
    for address in addresses:
        transport = get_transport(address)
        if isinstance(transport, BandwidthGauge):
            return transport.measure_bandwidth_kbps(address, timeout_s)
    raise Unreachable(
        "address",
        f"the bandwidth to {addresses[0]} cannot be measured: that works only over HTTPS",
        address=addresses[0],
    )


def measure_peer_rtt_ms(did: str) -> float:
    """Return the round trip to a known site in ms; Unreachable says why it cannot be measured.

    The requests go only to addresses in the site's own record, and ask for what everybody may read.
    """
    address = _list_pinned_addresses(did)[0]
    transport = get_transport(address)
    samples_ms = []
    for _ in range(NUMBERS.edge_probes):
        started = time.perf_counter()
        transport.handle(address, NUMBERS.peer_connect_timeout_s)
        samples_ms.append((time.perf_counter() - started) * 1000)
    return min(samples_ms)


def _list_pinned_addresses(did: str) -> tuple[str, ...]:
    peer = Peer.objects.filter(did=did).first()
    if peer is None:
        raise Unreachable("address", f"{did} is not known here, so the connection to it cannot be measured")
    to = build_peer_destination(peer)
    return tuple(append_certificate_pin(address, to.certificate) for address in to.addresses)
