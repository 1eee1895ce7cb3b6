"""The tunnel of a client, and its text as a WireGuard configuration."""

import base64
import binascii
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from nacl.bindings import crypto_scalarmult
from nacl.exceptions import CryptoError
from nacl.public import PrivateKey
from pydantic import Field

from capabilities.rules.refusal import Refusal
from deployments.networks.rules.wire import DOMAIN, MTU, NetworkPlan, Port, PublicKey
from node.actors.rules.message import Message

CLIENT: Final = "/dms/node/deployment/open/client"
NETWORK: Final = "/dms/node/deployment/info/network"
KEY_BYTES: Final = 32
# WireGuard's manual names this interval for a peer behind NAT.
KEEPALIVE_S: Final = 25
# This line stands where the private key belongs. The site never has that key.
NO_KEY: Final = "# PrivateKey = the private key of this computer"


class Tunnel(Message):
    """The settings of a client's WireGuard interface, without its private key."""

    addresses: list[IPv4Address] = Field(alias="Addresses", description="One in each network.")
    dns: IPv4Address = Field(alias="DNS", description="It knows the names of the allocations.")
    subnets: list[IPv4Network] = Field(alias="Subnets")
    peer_key: PublicKey = Field(alias="PeerKey")
    host: IPv4Address = Field(alias="Host")
    port: Port = Field(alias="Port", description="A UDP port.")


def find_client_tunnel(plan: NetworkPlan, member_id: str) -> Tunnel | None:
    """Return the tunnel of a client; None until the plan has its addresses and a router that it can dial."""
    client = plan.find_member(member_id)
    via = plan.find_member(client.via) if client and client.via else None
    if not (client and via and via.public_key and via.endpoints):
        return None
    own = {share.segment: share.router for share in client.shares}
    routers = {share.segment: share.router for share in via.shares}
    # The usual network has the empty key, so it comes first.
    segments = sorted(
        (segment for segment in plan.segments if segment.key in own and segment.key in routers),
        key=lambda segment: segment.key,
    )
    if not segments:
        return None
    return Tunnel(
        addresses=[own[segment.key] for segment in segments],
        dns=routers[segments[0].key],
        subnets=[segment.subnet for segment in segments],
        peer_key=via.public_key,
        host=via.endpoints[0].host,
        port=via.endpoints[0].port,
    )


def render_wireguard_config(
    tunnel: Tunnel, *, private_key: str = "", host: str = "", dns: bool = True
) -> str:
    """Return the file for `wg-quick` and the WireGuard apps.

    `wg-quick` runs commands of such a file as root, so the file takes no free text from the site.
    """
    # With the subnet's prefix, the computer sends into each network from the address that it has there.
    addresses = zip(tunnel.addresses, tunnel.subnets, strict=True)
    lines = [
        "[Interface]",
        f"PrivateKey = {private_key}" if private_key else NO_KEY,
        f"Address = {', '.join(f'{address}/{subnet.prefixlen}' for address, subnet in addresses)}",
        *([f"DNS = {tunnel.dns}, {DOMAIN}"] if dns else []),
        f"MTU = {MTU}",
        "",
        "[Peer]",
        f"PublicKey = {tunnel.peer_key}",
        f"Endpoint = {host or tunnel.host}:{tunnel.port}",
        f"AllowedIPs = {', '.join(map(str, tunnel.subnets))}",
        f"PersistentKeepalive = {KEEPALIVE_S}",
    ]
    return "\n".join(lines) + "\n"


def generate_wireguard_keys() -> tuple[str, str]:
    """Return a new private key and its public key, as `wg genkey` and `wg pubkey` print them."""
    key = PrivateKey.generate()
    return base64.b64encode(bytes(key)).decode(), base64.b64encode(bytes(key.public_key)).decode()


def parse_wireguard_key(text: str) -> str:
    """Return a public key in its one spelling. Raise Refusal if no handshake could succeed with it."""
    try:
        raw = base64.b64decode(text.strip(), validate=True)
        if len(raw) != KEY_BYTES:
            raise ValueError
        crypto_scalarmult(bytes(range(KEY_BYTES)), raw)  # it refuses the points of a small order
    except binascii.Error, ValueError, CryptoError:
        raise Refusal(
            "invalid_request",
            "PublicKey: this is no public key of WireGuard",
            status=422,
            hint="give the 44 characters that `wg pubkey` prints, or that the WireGuard app shows for a tunnel",
        ) from None
    return base64.b64encode(raw).decode()
