"""Connections to sites: find one by any of its names, introduce this site to it, measure latency and bandwidth."""

from __future__ import annotations

import time
from dataclasses import dataclass

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from node.models import Peer
from node.outside import Gauge, transport_of
from node.peers.rules.addresses import AddressRecord, pinned
from node.peers.rules.delivery import RefusedThere, Unreachable
from node.peers.services import hello
from node.peers.services.peers import own_record, peer_learn
from node.peers.services.sending import Answer, Destination, ask, destination, of_peer


@dataclass(frozen=True, slots=True)
class Connected:
    """The site that answered a hello, and the round trip in milliseconds."""

    did: str
    rtt_ms: float


def connect(text: str) -> Connected:
    """Say hello to the site that `text` names: an address, DID, peer id or name. A new site becomes known here.

    Unreachable names the step that failed, RefusedThere means that the site refuses, Refusal that `text` names no site.
    """
    to = destination(text)
    if to.own:
        raise Refusal("own_site", "this is the site itself", status=409)
    if to.peer is None:
        to = _introduced(to)
    if to.peer is None:
        answer = ask(to, hello.HELLO, None, timeout_s=NUMBERS.peer_hello_timeout_s)
        return Connected(answer.did, answer.rtt_ms)
    greeting = hello.greet(to.peer, to)
    return Connected(greeting.did, greeting.rtt_ms)


def introduce(to: Destination) -> Answer:
    """Say hello with this site's record to one that is not known here. Its answer does not make it known."""
    payload: dict[str, object] = {"Time": time.time_ns(), "Record": own_record().document()}
    return ask(to, hello.HELLO, payload, timeout_s=NUMBERS.peer_hello_timeout_s)


def _introduced(to: Destination) -> Destination:
    """Introduce this site to an unknown one, which becomes known here if its answer carries its record."""
    answer = introduce(to)
    document = answer.payload.get("Record") if isinstance(answer.payload, dict) else None
    if document is None:
        return to
    record = AddressRecord.parse(document, now_ns=time.time_ns())
    if record.did != to.handle.did:
        raise Refusal("bad_address_record", f"{to.handle.did} answers with the record of {record.did}")
    return Destination(to.handle, to.addresses, peer_learn(record, Peer.Via.HELLO))


def step_of(refusal: Refusal) -> str:
    """Return the step at which a connection failed; `refused` if the site refused, `address` if none was found."""
    if isinstance(refusal, Unreachable):
        return refusal.step
    return "refused" if isinstance(refusal, RefusedThere) else "address"


def bandwidth_to(did: str, timeout_s: float) -> float:
    """Return the bandwidth to a known site in kbit/s; Unreachable says why it cannot be measured."""
    addresses = _addresses(did)
    for address in addresses:
        transport = transport_of(address)
        if isinstance(transport, Gauge):
            return transport.width_kbps(address, timeout_s)
    raise Unreachable(
        "address",
        f"the bandwidth to {addresses[0]} cannot be measured: that works only over HTTPS",
        address=addresses[0],
    )


def rtt_to(did: str) -> float:
    """Return the round trip to a known site in ms; Unreachable says why it cannot be measured.

    The requests go only to addresses in the site's own record, and ask for what everybody may read.
    """
    address = _addresses(did)[0]
    transport = transport_of(address)
    found = []
    for _ in range(NUMBERS.edge_probes):
        begin = time.perf_counter()
        transport.handle(address, NUMBERS.peer_connect_timeout_s)
        found.append((time.perf_counter() - begin) * 1000)
    return min(found)


def _addresses(did: str) -> tuple[str, ...]:
    peer = Peer.objects.filter(did=did).first()
    if peer is None:
        raise Unreachable("address", f"{did} is not known here, so the connection to it cannot be measured")
    to = of_peer(peer)
    return tuple(pinned(address, to.certificate) for address in to.addresses)
