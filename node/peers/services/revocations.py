"""Revocations by gossip: few sites publish each new revocation, and each of them once.

Gossip reaches only the sites that are connected at the moment. A site that was cut off or down gets the missed
revocations at its next hello (`node.peers.services.hello`) and publishes them for the sites on its side. Each site does
so after a random pause, and leaves out what it has heard on the topic meanwhile. So a revocation crosses a healed
network with few messages, whatever the number of sites. Messages to each known site (`node.peers.services.outgoing`)
make sure that it arrives there.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence

from django.core.cache import cache
from django.db.models import QuerySet
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Anchor, Context
from capabilities.selectors import CONTEXT
from capabilities.token.rules.tokens import Token, TokenList
from node.actors.actor import local_actor
from node.actors.rules.envelope import Envelope
from node.actors.rules.handle import EMPTY
from node.models import Node
from node.network.admission import REVOCATION
from node.outside import OUTSIDE
from node.peers.services.outgoing import REVOKE
from node.wake import NETWORK, wake

TELL = "workers.tasks.peers.tell_revocations"
MOST = NUMBERS.gossip_revocations_max


def _note(keys: Iterable[str]) -> None:
    """Note revocations as known on the topic. One worker hears them, and any may be the one to publish them."""
    cache.set_many({f"revocation-heard:{key}": True for key in keys}, NUMBERS.gossip_revocations_heard_s)


def heard(envelope: Envelope) -> None:
    """Note the accepted revocations of a gossip message: this site need not publish them again.

    Others are not noted: if this site accepts them later, it publishes them for sites that trust it, not the author.
    """
    if envelope.topic != REVOCATION:
        return
    said = envelope.payload()
    tokens = TokenList.from_document(said.get("Token") if isinstance(said, dict) else None).tokens
    _note(_rows([token.key for token in tokens]).values_list("key", flat=True))


def revocation_gossip(tokens: Sequence[Token]) -> None:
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
        wake(TELL, at_once, queue=NETWORK)
    if later:
        pause_s = random.uniform(0.1, 1.0) * NUMBERS.gossip_revocations_pause_s  # noqa: S311 - spreads load
        wake(TELL, later, queue=NETWORK, after_s=pause_s)


def revocations_tell(keys: Sequence[str]) -> int:
    """Publish revocations on the topic, except those that were heard there; return how many.

    Unreachable where no host runs.
    """
    if OUTSIDE.network is None:
        return 0
    wanted = [key for key in keys if not cache.get(f"revocation-heard:{key}")]
    rows = _rows(wanted).filter(token__isnull=False, expires_at__gt=timezone.now()).order_by("pk")
    tokens = [Token.parse(document) for document in rows.values_list("token", flat=True)]
    for start in range(0, len(tokens), MOST):
        some = tuple(tokens[start : start + MOST])
        payload = {"Token": TokenList(some).document()}
        told = local_actor().compose(EMPTY, REVOKE, payload, topic=REVOCATION)
        OUTSIDE.network.publish(REVOCATION, told.to_json(), NUMBERS.peer_hello_timeout_s)
        _note(token.key for token in some)
    return len(tokens)


def _rows(keys: Sequence[str]) -> QuerySet[Anchor]:
    return Anchor.objects.filter(context=CONTEXT, kind=Anchor.Kind.REVOKE, key__in=keys)
