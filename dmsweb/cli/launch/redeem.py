"""Redeems the invitation of a worker node: exchanges a link for the addresses of the site's database and broker."""

import time
from collections.abc import Callable
from typing import Any

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.home import Home
from dmsweb.launch import pins
from dmsweb.launch.hosts.kit import unpack_host_kit
from dmsweb.launch.site_addresses import SharedAddresses
from node.peers.rules.addresses import append_certificate_pin
from node.peers.rules.delivery import Unreachable
from node.peers.rules.invitations import WORKER_REDEEM_CAPABILITY, InvitationLink
from node.peers.rules.link_requests import compose_link_request, read_link_response
from node.peers.rules.multiaddr import is_multiaddr
from node.workers import rules
from workers.transport.https import HttpsTransport

TIMEOUT_S = 20.0


def redeem_worker_invitation(text: str, progress: Callable[[str], object], home: Home) -> SharedAddresses:
    """Return the addresses that the site shares with this machine. Raises Refusal if the link or the site refuses.

    `home` gets the certificates of both servers and, if the link invites a host, the site's keys.
    """
    link = InvitationLink.parse(text)
    link.require_unexpired(time.time_ns())
    if link.offers != (WORKER_REDEEM_CAPABILITY,):
        raise Refusal(
            "bad_invitation",
            "this link invites another site, not a worker node",
            hint=f"use it with {DMS} machines join LINK, "
            f"or create a link for a worker node with {DMS} machines invite --worker",
        )
    key = rules.generate_exchange_key()
    progress(f"asking {link.name} at {link.addresses[0]}")
    unsealed = rules.unseal_worker_credentials(
        _request_sealed_addresses(link, rules.format_public_key_hex(key)), key, link.holder
    )
    pins.replace_pins(home, unsealed.get("certificates", {}))  # a site of release 0.7 sends none
    site = SharedAddresses(
        pins.pin_database_url(home, str(unsealed["database_url"])),
        pins.pin_broker_url(home, str(unsealed["redis_url"])),
        host_did=link.did,
    )
    if "host" in unsealed:
        unpack_host_kit(home, unsealed["host"], site)
    return site


def _request_sealed_addresses(link: InvitationLink, public: str) -> dict[str, Any]:
    request = compose_link_request(link, WORKER_REDEEM_CAPABILITY, {"Key": public})
    transport, failures = HttpsTransport(), []
    # This machine has no libp2p host yet, so addresses of libp2p are no use.
    for address in (candidate for candidate in link.addresses if not is_multiaddr(candidate)):
        try:
            place = append_certificate_pin(address, link.tls)
            data = transport.send_envelope(request.to_json(), place, "invoke", TIMEOUT_S, TIMEOUT_S)
        except Unreachable as error:
            failures.append(error.detail)
            if not error.again:
                break
            continue
        return read_link_response(link, request, data)
    raise Unreachable("answer", "; ".join(failures))
