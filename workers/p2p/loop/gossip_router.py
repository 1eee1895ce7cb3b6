"""The gossip router, which sends fewer notices than the library's."""

from typing import Any

from libp2p.pubsub.gossipsub import GossipSub

from capabilities.config.numbers import NUMBERS


class GossipRouter(GossipSub):  # type: ignore[misc]  # the library's types are loose
    """Tells its peers that it has a message already (IDONTWANT) only when the message is large.

    https://github.com/libp2p/specs/blob/master/pubsub/gossipsub/gossipsub-v1.2.md

    For a small one, the notice costs as much as the message itself, and goes to each peer.
    """

    async def emit_idontwant(self, msg_ids: list[bytes], *more: Any, **options: Any) -> None:
        """Send the notice to a peer, unless all its messages are small."""
        messages = (self.mcache.get(message_id) for message_id in msg_ids)
        if any(
            message is None or len(message.data) >= NUMBERS.p2p_gossip_large_bytes for message in messages
        ):
            await super().emit_idontwant(msg_ids, *more, **options)
