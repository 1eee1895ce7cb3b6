"""The one request that the holder of an invitation link sends to the inviting site, signed with the link's key."""

import time
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from node.actors.rules.envelope import Envelope, compose_envelope
from node.actors.rules.handle import Handle
from node.actors.rules.inboxes import REPLY_TO, extract_verified_reply
from node.peers.rules.delivery import RefusedThere
from node.peers.rules.invitations import InvitationLink


def compose_link_request(
    link: InvitationLink, behavior: str, payload: Mapping[str, object], *, reply_host: str = ""
) -> Envelope:
    """Return the signed request. Over libp2p, the response goes to `reply_host`."""
    nonce, sender = time.time_ns(), Handle.from_key(link.key.public)
    return compose_envelope(
        to=Handle.from_did(link.did),
        behavior=behavior,
        sender=replace(sender, host=reply_host or sender.host),
        payload=payload,
        nonce=nonce,
        now_ns=nonce,
        reply_to=f"{REPLY_TO}{nonce}",
    ).sign(link.key)


def read_link_response(link: InvitationLink, request: Envelope, data: bytes) -> dict[str, Any]:
    """Return the fields of the response. Raise Refusal if the site refuses, or has not signed it."""
    response = extract_verified_reply(data, request)
    if not isinstance(response, dict) or str(response.get("type", "")).startswith("urn:dms:problem:"):
        raise RefusedThere(response, link.name or link.did, signed=True)
    return response
