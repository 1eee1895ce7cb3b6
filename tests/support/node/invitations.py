"""Create and accept invitations between two sites."""

import time
from typing import Any

from capabilities.key.rules.keys import PrivateKey
from capabilities.token.rules.tokens import Token, TokenList
from node.actors import invocation
from node.actors.rules.handle import Handle
from node.peers.rules import invitations
from node.peers.rules.invitations import InvitationLink
from node.peers.services import invitations as joining
from tests.support.node.fake_site import ADDRESS, FakeSite
from tests.support.node.messaging import Sender, parse_reply

NS = 1_000_000_000
INVITE, JOIN, END = "/dms/node/peers/invite", "/dms/node/peers/join", "/dms/node/peers/end"
DAY = 86_400 * NS


def invoke(identity, path, **payload):
    return invocation.invoke(identity=identity, path=path, payload=payload, source="rest").wire()


def create_invitation(here, **payload) -> InvitationLink:
    return InvitationLink.parse(invoke(here.root, INVITE, **payload)["Link"])


def accept_invitation(
    here, link: InvitationLink, guest: FakeSite, *, token: Token | None = None, **changes
) -> dict[str, Any]:
    """Use a link at the door, as the guest's site does."""
    record = changes.pop("record", None) or guest.record()
    token = token or guest.token(here.node.identity.did, *link.asks)
    payload = {
        "Record": record.document(),
        "Token": TokenList((token,)).document(),
        "Proof": guest.key.sign(invitations.build_join_signing_bytes(link.holder, record.signature)).hex(),
    } | changes
    message = Sender(link.key).message(
        here.handle, joining.ACCEPT, payload, sender=Handle.from_key(link.key.public)
    )
    return parse_reply(invocation.receive(message.to_json()))


def get_problem_code(document: dict[str, Any]) -> str:
    return str(document.get("type", "")).rpartition(":")[2]


def make_link(host: FakeSite, **changes) -> InvitationLink:
    found: dict[str, Any] = {
        "did": host.did,
        "name": host.name,
        "addresses": (ADDRESS,),
        "key": PrivateKey.generate(),
        "expires_ns": time.time_ns() + DAY,
        "until_ns": time.time_ns() + 30 * DAY,
        "offers": invitations.BASE_CAPABILITIES,
        "asks": invitations.BASE_CAPABILITIES,
    } | changes
    return InvitationLink(**found).sign(host.key)
