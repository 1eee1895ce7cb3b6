"""The endpoint's access to the site's database and keys. The event loop calls these functions in a thread."""

from dataclasses import dataclass

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from capabilities.connections import close_database_connection
from capabilities.key import custody
from node.models import Peer
from node.peers.rules.endpoint import EndpointAddress, EndpointSettings
from node.peers.services import hello
from node.peers.services.endpoint import is_endpoint_enabled, list_peer_endpoints, load_endpoint_settings
from node.peers.services.peers import refresh_peer_pages
from node.wake import NETWORK_QUEUE, enqueue_now


@dataclass(frozen=True, slots=True)
class SiteState:
    """The settings of the endpoint, and the endpoints of the known sites."""

    settings: EndpointSettings
    peers: tuple[EndpointAddress, ...] = ()


def load_site_state() -> SiteState:
    """Return the stored state. Raise Refusal if DMS_RELAY_URLS is wrong."""
    try:
        if not is_endpoint_enabled():
            return SiteState(EndpointSettings())
        return SiteState(load_endpoint_settings(), tuple(list_peer_endpoints()))
    finally:
        close_database_connection()


def derive_endpoint_key() -> bytes:
    """Return the endpoint's secret key. It follows from the site's key, so it survives a restore or a new leader."""
    derivation = HKDF(SHA256(), length=32, salt=None, info=b"dmsweb iroh endpoint")
    return derivation.derive(custody.node_key().seed())


def schedule_hellos(key: str | None = None) -> None:
    """Say hello to the site with this endpoint key, or to all sites. A hello carries the endpoint's address."""
    peers = Peer.objects.filter(blocked_at=None)
    try:
        for pk in (peers.filter(endpoint_key=key) if key else peers).values_list("pk", flat=True):
            enqueue_now(hello.GREET_BACK, pk, queue=NETWORK_QUEUE)
    finally:
        close_database_connection()


def refresh_pages() -> None:
    """Tell open pages that a connection has changed."""
    try:
        refresh_peer_pages()
    finally:
        close_database_connection()
