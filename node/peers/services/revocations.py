"""Revocations by gossip: few sites publish each new revocation, and each of them once.

Gossip reaches only the sites that are connected at the moment. A site that was cut off or down gets the missed
revocations at its next hello (`node.peers.services.hello`) and publishes them for the sites on its side. Each site does
so after a random pause, and leaves out what it has heard on the topic meanwhile. So a revocation crosses a healed
network with few messages, whatever the number of sites. Messages to each known site (`node.peers.services.outgoing`)
make sure that it arrives there.
"""

import random
from collections.abc import Iterable, Sequence

from django.core.cache import cache
from django.db.models import QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Anchor, Context
from capabilities.selectors import CONTEXT
from capabilities.token.rules.tokens import Token, TokenList
from node.actors.actor import get_local_actor
from node.actors.rules.envelope import Envelope
from node.actors.rules.handle import EMPTY
from node.models import Node
from node.outside import OUTSIDE
from node.p2p.admission import REVOCATION
from node.peers.services.outgoing import REVOKE
from node.wake import NETWORK_QUEUE, enqueue_on_commit

PUBLISH_TASK = "workers.tasks.peers.tell_revocations"
BATCH_MAX = NUMBERS.gossip_revocations_max


def _mark_as_gossiped(keys: Iterable[str]) -> None:
    """Note revocations as known on the topic. One worker hears them, and any may be the one to publish them."""
    cache.set_many({f"revocation-heard:{key}": True for key in keys}, NUMBERS.gossip_revocations_heard_s)


def record_gossiped_revocations(envelope: Envelope) -> None:
    """Note the accepted revocations of a gossip message: this site need not publish them again.

    Others are not noted: if this site accepts them later, it publishes them for sites that trust it, not the author.
    """
    if envelope.topic != REVOCATION:
        return
    payload = envelope.payload()
    tokens = TokenList.from_document(payload.get("Token") if isinstance(payload, dict) else None).tokens
    _mark_as_gossiped(_list_revocation_anchors([token.key for token in tokens]).values_list("key", flat=True))


def schedule_revocation_gossip(tokens: Sequence[Token]) -> None:
    """Publish new revocations on the topic, after the transaction that stores them.

    Those of this site's own keys are published at once, because no other site can have done so yet.
    """
    own = {
        *Node.objects.values_list("identity__did", flat=True),
        *Context.objects.values_list("did", flat=True),
    }
    at_once = [token.key for token in tokens if token.issuer in own]
    later = [token.key for token in tokens if token.issuer not in own]
    if at_once:
        enqueue_on_commit(PUBLISH_TASK, at_once, queue=NETWORK_QUEUE)
    if later:
        pause_s = random.uniform(0.1, 1.0) * NUMBERS.gossip_revocations_pause_s  # noqa: S311 - spreads load
        enqueue_on_commit(PUBLISH_TASK, later, queue=NETWORK_QUEUE, after_s=pause_s)


def gossip_revocations(keys: Sequence[str]) -> int:
    """Publish revocations on the topic, except those that were heard there; return how many.

    Unreachable where no host runs.
    """
    if OUTSIDE.network is None:
        return 0
    unpublished = [key for key in keys if not cache.get(f"revocation-heard:{key}")]
    rows = (
        _list_revocation_anchors(unpublished)
        .filter(token__isnull=False, expires_at__gt=timezone.now())
        .order_by("pk")
    )
    tokens = [Token.parse(document) for document in rows.values_list("token", flat=True)]
    for start in range(0, len(tokens), BATCH_MAX):
        batch = tuple(tokens[start : start + BATCH_MAX])
        payload = {"Token": TokenList(batch).document()}
        envelope = get_local_actor().compose(EMPTY, REVOKE, payload, topic=REVOCATION)
        OUTSIDE.network.publish(REVOCATION, envelope.to_json(), NUMBERS.peer_hello_timeout_s)
        _mark_as_gossiped(token.key for token in batch)
    return len(tokens)


def _list_revocation_anchors(keys: Sequence[str]) -> QuerySet[Anchor]:
    return Anchor.objects.filter(context=CONTEXT, kind=Anchor.Kind.REVOKE, key__in=keys)
