"""Delegate capabilities, and check what they allow."""

import time
from typing import Any

from capabilities.anchor.rules.context import CapabilityContext
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.token.rules.tokens import Token, issue_token
from node.actors import invocation
from tests.support.node.messaging import LocalSite, Sender, parse_reply

CHECK, WHO = "/dms/cap/check", "/test/who"
HOUR_NS = 3600 * 10**9
ORG, STRANGER = PrivateKey.generate(), PrivateKey.generate()


def check_capability(here: LocalSite, who: str, can: str = WHO, **more: Any) -> dict[str, Any]:
    asked = {"Who": who, "Can": can, **more}
    return invocation.invoke(identity=here.root, path=CHECK, payload=asked, source="rest").wire()


def delegate_capabilities(by: PrivateKey, subject: str, *paths: str, **more: Any) -> Token:
    more.setdefault("expires_ns", time.time_ns() + HOUR_NS)
    return issue_token(by, action="delegate", subject=subject, capabilities=paths or ("/test",), **more)


def is_admitted(here: LocalSite, sender: Sender, *brought: Token) -> bool:
    """Say whether the door answers a message that brings along what rests on these delegations."""
    to = encode_did_key(here.key.public)
    tokens = CapabilityContext(sender.did, provide=brought).provide(
        sender.key,
        target_did=to,
        own_id=sender.did,
        target_id=to,
        expires_ns=time.time_ns() + 60 * 10**9,
        invoke=[WHO],
    )
    reply = parse_reply(invocation.receive(sender.message(here.handle, WHO, {}, capabilities=tokens)))
    return reply.get("Text") == sender.did
