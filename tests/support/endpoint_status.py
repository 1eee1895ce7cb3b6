"""A stand-in for the worker that holds the iroh endpoint, for tests of what people see. It binds no socket."""

from dataclasses import dataclass, field, replace

from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from node.models import Peer
from node.peers.rules.endpoint import ConnectionStatus, EndpointAddress, EndpointState, EndpointStatus
from node.peers.rules.invitations import BASE_CAPABILITIES, POOL, InvitationLink
from node.peers.services.peers import record_peer_seen

OWN_ADDRESS = EndpointAddress("a" * 64, "https://relay.example.org", ("192.0.2.7:9765",))
OTHER_ADDRESS = EndpointAddress("b" * 64, "https://relay.example.org")


@dataclass
class ReportedEndpoint:
    """An endpoint that reports what the test has put into it."""

    connections: dict[str, ConnectionStatus] = field(default_factory=dict)
    silent_keys: frozenset[str] = frozenset()
    reloads: int = 0

    def read_status(self) -> EndpointStatus:
        return EndpointStatus(EndpointState.UP, "", OWN_ADDRESS, self.connections, self.silent_keys)

    def reload(self) -> None:
        self.reloads += 1

    def connect_site(self, name: str, *, is_direct: bool, rtt_ms: int) -> Peer:
        """Add a site behind a router, whose own address is a loopback one."""
        key = PrivateKey.generate()
        address = replace(OTHER_ADDRESS, key=key.seed().hex())
        peer = Peer.objects.create(
            did=encode_did_key(key.public),
            name=name,
            via=Peer.Via.INVITED,
            addresses=["http://127.0.0.1:8765"],
            endpoint_key=address.key,
            endpoint_address=str(address),
        )
        record_peer_seen(peer, address=str(address), rtt_ms=999)
        self.connections[address.key] = ConnectionStatus(is_direct, rtt_ms)
        return peer


def build_link_of_home_site() -> str:
    """Return the pooling invitation of a site that has only an endpoint."""
    key, far_ns, paths = PrivateKey.generate(), 4 * 10**18, (*BASE_CAPABILITIES, POOL)
    link = InvitationLink(
        encode_did_key(key.public), "gaming-pc", (), PrivateKey.generate(), far_ns, far_ns, paths, paths
    )
    return replace(link, endpoint=OTHER_ADDRESS).sign(key).text()
