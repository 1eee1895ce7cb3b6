"""Peers as rows: learned, updated, blocked and unblocked; and this site's own address record."""

import hashlib
import os
import ssl
import time
from datetime import datetime, timedelta

from django.conf import settings
from django.db import transaction
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.key import custody
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.snapshot import read_once
from capabilities.rules.statements import PlainText, Statement
from capabilities.statement_columns import build_event_columns
from node.actors.registry import Call
from node.hosts.rules import get_own_leader_term
from node.hosts.selectors import list_host_urls
from node.machines.services.hardware import record_node_event
from node.models import Node, Peer, PeerEvent
from node.notices.rules import Kind
from node.notices.services import notify_operators
from node.outside import OUTSIDE
from node.pages.live import publish_live_update
from node.peers.exclusions import clear_blocked_cache, clear_pool_removal, require_agreement_not_ended
from node.peers.rules.addresses import AddressRecord, describe_clock_offset, validate_peer_address
from node.peers.rules.delivery import ResponseBytes
from node.peers.rules.endpoint import EndpointAddress
from node.peers.rules.multiaddr import is_endpoint_address, is_multiaddr
from node.peers.selectors.names import rename_peer_identity
from node.peers.services.endpoint import reload_endpoint
from node.peers.services.host import list_own_multiaddrs
from node.peers.signals import agreement_ended_there
from node.selectors import get_site_node
from node.site.selectors import get_site_address
from node.statements import (
    AgreementEndedThere,
    SiteAddressesChanged,
    SiteBlocked,
    SiteCertificateChanged,
    SiteClockChanged,
    SiteShutDown,
    SiteUnblocked,
)
from node.volumes.person_keys import COMPARE
from node.wake import NETWORK_QUEUE, enqueue_on_commit

SEEN_EVERY = timedelta(seconds=NUMBERS.peer_seen_every_s)
TEXT_MAX = 500
VERSION_MAX = 32


def list_own_addresses() -> list[str]:
    """Return this site's addresses: DMS_ADVERTISE, else that of its settings, else those at which its hosts listen.

    The addresses of its libp2p host follow. With DMS_ADVERTISE=none they are the only ones.
    """
    return list(dict.fromkeys(list_advertised_addresses() + list_own_multiaddrs()))[
        : NUMBERS.peer_addresses_max
    ]


@read_once
def list_advertised_addresses() -> list[str]:
    """Return this site's addresses without those of its libp2p host."""
    addresses = [part.strip() for part in os.environ.get("DMS_ADVERTISE", "").split(",") if part.strip()]
    if addresses == ["none"]:
        return []
    if not addresses and (address := get_site_address()):
        addresses = [address]
    if not addresses:
        addresses = [*OUTSIDE.site_urls()[:1], *(list_host_urls() if get_own_leader_term() else ())]
    return [validate_peer_address(address) for address in addresses]


def require_own_addresses() -> list[str]:
    """Return the addresses that an invitation names; Refusal `no_address` when there are none."""
    addresses = list_own_addresses()
    if not addresses:
        raise Refusal(
            "no_address",
            "this site does not know where it can be reached",
            status=409,
            hint="give it an address on the page Settings, or in DMS_ADVERTISE or DMS_PUBLIC_URL",
        )
    return addresses


def read_own_tls_fingerprint() -> str:
    """Return the SHA-256 of this site's self-signed certificate; empty without one."""
    if not settings.DMS_TLS_SELF:
        return ""
    try:
        text = settings.DMS_HOME.path("tls", "certificate.pem").read_text()
        return hashlib.sha256(ssl.PEM_cert_to_DER_cert(text)).hexdigest()
    except OSError, ValueError:
        return ""


def issue_own_address_record() -> AddressRecord:
    """Return this site's address record, signed now."""
    node = get_site_node()
    nodes = Node.objects.select_related("identity").order_by("created_at")[: NUMBERS.peer_addresses_max]
    return AddressRecord.issue(
        custody.node_key(),
        name=node.name,
        peers={row.peer_id: row.identity.did for row in nodes},
        addresses=list_own_addresses(),
        now_ns=time.time_ns(),
        tls=read_own_tls_fingerprint(),
    )


def upsert_peer(record: AddressRecord, via: str) -> Peer:
    """Make the site that signed `record` known, or update its row when the record is newer."""
    peer = Peer.objects.filter(did=record.did).first()
    if peer is None:
        require_agreement_not_ended(record.did)
        if Peer.objects.count() >= NUMBERS.peers_max:
            raise Refusal(
                "too_many_peers",
                f"this site already knows {NUMBERS.peers_max} other sites",
                status=409,
                hint=f"end the agreement with some of them: {DMS} machines peers end DID",
            )
        peer, _ = Peer.objects.get_or_create(did=record.did, defaults={"via": via})
        clear_pool_removal(record.did)
    values: dict[str, object] = {}
    if via != Peer.Via.HELLO:
        values["via"] = via
    if via in (Peer.Via.INVITED, Peer.Via.JOINED):
        values["agreement_ended_at"] = None
    if peer.record_version <= record.issued_ns:
        values |= {
            "name": record.name.replace("\x00", ""),
            "addresses": list(record.addresses),
            "record": record.document(),
        }
    if "record" in values and peer.record is not None and peer.record.get("tls", "") != record.tls:
        record_peer_event(peer, PeerEvent.Kind.LEARNED, SiteCertificateChanged(record.tls))
    if "record" in values and peer.record is not None and peer.addresses != values["addresses"]:
        record_peer_event(peer, PeerEvent.Kind.LEARNED, SiteAddressesChanged(tuple(record.addresses)))
        if is_endpoint_address(peer.used_address):
            values["used_address"] = ""  # HTTPS may work now, and comes first
    Peer.objects.filter(pk=peer.pk).update(**values)
    for name, value in values.items():
        setattr(peer, name, value)
    rename_peer_identity(peer)
    refresh_peer_pages()
    return peer


def record_peer_seen(peer: Peer, *, address: str = "", rtt_ms: float | None = None) -> None:
    """Record that the site has answered or sent a message; every few seconds at most, unless its state changes."""
    if address.startswith("/p2p/"):
        # The message used an existing connection: store an address at which the site can be dialled again.
        address = next(filter(is_multiaddr, peer.addresses), address)
    elif is_endpoint_address(address):
        # Only the key stays the same. `endpoint_address` has the current hints.
        address = str(EndpointAddress(EndpointAddress.parse(address).key))
    now = timezone.now()
    recent = peer.last_seen_at is not None and abs(now - peer.last_seen_at) < SEEN_EVERY
    if recent and peer.state == "reachable" and address in ("", peer.used_address):
        return
    values: dict[str, object] = {
        "last_seen_at": now,
        "last_error": "",
        "last_error_at": None,
        "left_at": None,
    }
    if address:
        values["used_address"] = address
    if rtt_ms is not None:
        values["rtt_ms"] = rtt_ms
    _update_peer(peer, values)


def accept_peer_release(peer: Peer, reported: object) -> None:
    """Store the release that the site has named in a hello, and raise Refusal if it is too old."""
    if not (isinstance(reported, str) and 0 < len(reported) <= VERSION_MAX and reported.isprintable()):
        return
    if reported != peer.version:
        if peer.version:
            enqueue_on_commit(COMPARE, peer.did, queue=NETWORK_QUEUE)
        _update_peer(peer, {"version": reported})
        clear_blocked_cache()
    if refusal := peer.release_refusal:
        raise refusal


def record_response_origin(peer: Peer, data: ResponseBytes) -> None:
    """Store from where a signed answer of the site has come. The addresses in its record are only its own word."""
    if (data.host, data.source) != (peer.answered_as, peer.answered_from):
        _update_peer(peer, {"answered_as": data.host, "answered_from": data.source})


def record_peer_event(
    peer: Peer, kind: PeerEvent.Kind, details: Statement | None = None, rtt_ms: float | None = None
) -> None:
    """Add an event to the history of the site, unless it was removed while a request to it was under way."""
    columns = build_event_columns(details) | {"text": details.describe()[:TEXT_MAX]} if details else {}
    with transaction.atomic():
        if Peer.objects.select_for_update(no_key=True).filter(pk=peer.pk).exists():
            PeerEvent.objects.create(peer=peer, kind=kind, rtt_ms=rtt_ms, **columns)


def record_peer_failure(peer: Peer, cause: Statement, address: str = "") -> None:
    """Record that the site could not be reached, so that the next try begins with another address."""
    error = cause.describe()[:TEXT_MAX]
    if peer.state != "unreachable" or peer.last_error != error:
        record_peer_event(peer, PeerEvent.Kind.FAILED, cause)
    values: dict[str, object] = {"last_error": error, "last_error_at": timezone.now()}
    if address and address == peer.used_address and not is_endpoint_address(address):
        values["used_address"] = next(
            (candidate for candidate in peer.addresses if candidate != address), address
        )
    _update_peer(peer, values)


def record_peer_shutdown(peer: Peer, now: datetime) -> None:
    """Record that the site has said goodbye. It counts as offline until it is heard of again."""
    Peer.objects.filter(pk=peer.pk).update(left_at=now)
    record_peer_failure(peer, SiteShutDown())


def record_agreement_state(peer: Peer, *, has_ended: bool) -> None:
    """Record what the site says: that it has ended the agreement, or that it accepts this site again."""
    if has_ended == (peer.agreement_ended_at is not None):
        return
    if not has_ended:
        _update_peer(peer, {"agreement_ended_at": None})
        return
    peer.agreement_ended_at = now = timezone.now()
    with transaction.atomic():
        # Several workers may get the news at once.
        if not Peer.objects.filter(pk=peer.pk, agreement_ended_at=None).update(agreement_ended_at=now):
            return
        record_node_event(get_site_node(), "peer", AgreementEndedThere(str(peer)), peer=peer.did)
        notify_operators(
            Kind.AGREEMENT_ENDED,
            key=f"{peer.did}:{now.timestamp()}",
            title=f"{peer} has ended its agreement with this site",
            text="Work that one site runs for the other stops. Its files stay here until you clean up after it.",
            path=f"/peers/{peer.pk}/",
        )
        refresh_peer_pages()
    agreement_ended_there.send(sender=None, site_did=peer.did)


def _update_peer(peer: Peer, values: dict[str, object]) -> None:
    Peer.objects.filter(pk=peer.pk).update(**values)
    for name, value in values.items():
        setattr(peer, name, value)
    refresh_peer_pages()


def record_clock_offset(peer: Peer, offset_ms: int) -> str:
    """Store how far the site's clock differs; the timeline says when the difference becomes too large or ends."""
    before, after = describe_clock_offset(peer.clock_offset_ms), describe_clock_offset(offset_ms)
    Peer.objects.filter(pk=peer.pk).update(clock_offset_ms=offset_ms)
    peer.clock_offset_ms = offset_ms
    if bool(before) != bool(after):
        event = SiteClockChanged(str(peer), offset_ms)
        record_node_event(get_site_node(), "clock", event, peer=peer.did, offset_ms=offset_ms)
    return after


def refresh_peer_pages() -> None:
    """Tell open pages that the known sites have changed."""
    publish_live_update(*(f"node.{pk}" for pk in Node.objects.values_list("pk", flat=True)[:10]))


def block_peer(call: Call, peer: Peer, reason: str) -> None:
    """Block a site. Every process refuses its messages within `blocked_kept_s` seconds."""
    with transaction.atomic():
        if not Peer.objects.filter(pk=peer.pk, blocked_at=None).update(
            blocked_at=call.now, blocked_reason=reason
        ):
            raise Refusal("already_blocked", f"{peer} is blocked already", status=409)
        record_peer_event(peer, PeerEvent.Kind.BLOCKED, PlainText(reason) if reason else None)
        _announce_block_change(call, peer, SiteBlocked(str(peer), reason))
    clear_blocked_cache()


def unblock_peer(call: Call, peer: Peer) -> None:
    """Unblock a site: its tokens count again."""
    with transaction.atomic():
        if (
            not Peer.objects.filter(pk=peer.pk)
            .exclude(blocked_at=None)
            .update(blocked_at=None, blocked_reason="")
        ):
            raise Refusal("not_blocked", f"{peer} is not blocked", status=409)
        record_peer_event(peer, PeerEvent.Kind.UNBLOCKED)
        _announce_block_change(call, peer, SiteUnblocked(str(peer)))
    clear_blocked_cache()


def _announce_block_change(call: Call, peer: Peer, event: Statement) -> None:
    record_node_event(call.node, "peer", event, actor=call.invoker.did, peer=peer.did)
    reload_endpoint()
    refresh_peer_pages()
