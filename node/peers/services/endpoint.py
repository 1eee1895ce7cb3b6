"""This site's iroh endpoint as its other processes see it, and the stored endpoints of sites and computers."""

import logging
import os
import time

from django.db import transaction
from django.db.models import F

from capabilities.config.numbers import NUMBERS
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from node.models import Computer, Peer
from node.outside import OUTSIDE
from node.peers.rules.delivery import Unreachable
from node.peers.rules.endpoint import (
    ConnectionMode,
    EndpointAddress,
    EndpointSettings,
    EndpointState,
    EndpointStatus,
    parse_relay_urls,
)
from node.site.selectors import load_site_settings
from node.workers.stopping import sleep_unless_stopping

logger = logging.getLogger(__name__)
POLL_S = 0.1


def load_endpoint_settings() -> EndpointSettings:
    """Return the owner's consent and the relays. DMS_RELAY_URLS wins over the stored relays."""
    row = load_site_settings()
    relay_urls = parse_relay_urls(os.environ.get("DMS_RELAY_URLS") or row.relay_urls)
    return EndpointSettings(ConnectionMode(row.connection_mode), relay_urls)


def is_endpoint_enabled() -> bool:
    """Say whether the owner has consented to the endpoint."""
    return EndpointSettings(ConnectionMode(load_site_settings().connection_mode)).is_enabled


def read_endpoint_status() -> EndpointStatus:
    """Return the state, the address and the connections of the endpoint."""
    if OUTSIDE.endpoint is None or not is_endpoint_enabled():
        return EndpointStatus(EndpointState.OFF)
    try:
        status = OUTSIDE.endpoint.read_status()
    except Unreachable:
        return EndpointStatus(EndpointState.DOWN, "no worker of the queue `network` runs on this machine")
    # The worker may not have read the consent yet.
    return EndpointStatus(EndpointState.STARTING) if status.state is EndpointState.OFF else status


def read_own_endpoint_address() -> str | None:
    """Return the endpoint's address for other sites: empty if it is off, and None while it is down."""
    status = read_endpoint_status()
    if status.state is EndpointState.OFF:
        return ""
    return str(status.address) if status.address else None


def reload_endpoint() -> None:
    """Make the endpoint read its settings and the known keys again, once the current transaction has committed."""
    transaction.on_commit(_request_reload)


def _request_reload() -> None:
    try:
        if OUTSIDE.endpoint is not None:
            OUTSIDE.endpoint.reload()
    except Unreachable as error:
        logger.debug("the endpoint will read the change when it starts: %s", error.detail)


def wait_for_endpoint() -> EndpointAddress | None:
    """Return the endpoint's address once it has started; None without consent. Raise Refusal if it cannot run."""
    deadline = time.monotonic() + NUMBERS.iroh_start_s
    if is_endpoint_enabled():
        _request_reload()
    while (status := read_endpoint_status()).state is EndpointState.STARTING and time.monotonic() < deadline:
        sleep_unless_stopping(POLL_S)
    if status.address is None and status.state is not EndpointState.OFF:
        raise Refusal(
            "endpoint_down",
            f"this site cannot connect through home routers now: {status.detail or 'its endpoint is still starting'}",
            status=503,
            hint=f"{DMS} doctor says more; `{DMS} machines connection off` leaves only HTTPS and libp2p",
        )
    return status.address


def store_peer_endpoint(peer: Peer, address: EndpointAddress | None) -> None:
    """Store where a site says that its endpoint is; None if it has turned the endpoint off."""
    key, text = (address.key, str(address)) if address else ("", "")
    if text != peer.endpoint_address:
        Peer.objects.filter(pk=peer.pk).update(endpoint_key=key, endpoint_address=text)
        peer.endpoint_key, peer.endpoint_address = key, text
        reload_endpoint()


def list_peer_endpoints() -> list[EndpointAddress]:
    """Return the endpoints of the sites that are not blocked, the most recently seen site first."""
    peers = Peer.objects.filter(blocked_at=None).exclude(endpoint_key="")
    # A site only claims its key, while a computer has proved its own.
    peers = peers.exclude(endpoint_key__in=Computer.objects.values("endpoint_key"))
    newest_first = peers.order_by(F("last_seen_at").desc(nulls_last=True))
    return [EndpointAddress.parse(text) for text in newest_first.values_list("endpoint_address", flat=True)]


def list_computer_keys() -> frozenset[str]:
    """Return the endpoint keys of the computers whose accounts are enabled."""
    computers = Computer.objects.filter(identity__user__is_active=True)
    return frozenset(computers.values_list("endpoint_key", flat=True))
