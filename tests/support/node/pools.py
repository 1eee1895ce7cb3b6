"""Memberships and gossip of fake sites, and the messages that they send with their tokens."""

import time
from typing import Any

from capabilities.anchor.rules.context import CapabilityContext
from capabilities.token.rules.tokens import Token
from node.actors import invocation
from node.actors.rules.handle import Handle
from node.gossip.messages import GOSSIP, GossipRequest
from node.gossip.rules import SignedRecord, SiteRecord
from node.peers.rules.invitations import TOPICS
from node.peers.rules.membership import MEMBER_CAPABILITIES, Membership
from tests.support.node.fake_site import FakeSite
from tests.support.node.messaging import DAY_NS, LocalSite, Sender, parse_reply


def found_pool(founder: FakeSite) -> Token:
    """Return the founder's membership of a new pool."""
    expires_ns = time.time_ns() + 9_999 * DAY_NS
    return FakeSite().token(founder.did, *MEMBER_CAPABILITIES, topics=TOPICS, expires_ns=expires_ns)


def admit_member(inviter: FakeSite, membership: Token, site_did: str, **more: Any) -> Token:
    more.setdefault("expires_ns", membership.expires_ns)
    return inviter.token(site_did, *MEMBER_CAPABILITIES, topics=TOPICS, chain=membership, **more)


def sign_site_record(site: FakeSite, membership: Token | None = None, **changes: Any) -> SignedRecord:
    record = SiteRecord(site.record(**changes), "0.7.0", "", Membership(membership) if membership else None)
    return record.sign(site.key)


def send_with_token(
    here: LocalSite, site: FakeSite, token: Token, path: str, payload: Any = None, topic: str = ""
) -> Any:
    """Return the response to a message whose tokens rest on `token`."""
    to, context = here.handle, CapabilityContext(site.did, provide=(token,))
    expires_ns = time.time_ns() + 60 * 10**9
    if topic:
        tokens = context.provide_broadcast(
            site.key, own_id=site.did, topic=topic, expires_ns=expires_ns, capabilities=[path]
        )
    else:
        tokens = context.provide(
            site.key,
            target_did=to.did,
            own_id=site.did,
            target_id=to.did,
            expires_ns=expires_ns,
            invoke=[path],
        )
    sender = Handle.from_key(site.key.public)
    more = {"topic": topic} if topic else {}
    message = Sender(site.key).message(
        None if topic else to, path, payload, sender=sender, capabilities=tokens, **more
    )
    return parse_reply(invocation.receive(message.to_json()))


def send_gossip(
    here: LocalSite, site: FakeSite, token: Token, record: SignedRecord | None = None, **versions: int
) -> Any:
    request = GossipRequest(record=record or sign_site_record(site, token), versions=versions)
    return send_with_token(here, site, token, GOSSIP, request.wire())
