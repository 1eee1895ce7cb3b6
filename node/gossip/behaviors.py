"""The behavior that other sites call in a round of gossip."""

from node.actors.registry import Call, behavior
from node.gossip.messages import GOSSIP, GossipRequest, GossipResponse
from node.gossip.services import answer_gossip


@behavior(GOSSIP, request=GossipRequest, response=GossipResponse)
def public_gossip(call: Call, request: GossipRequest) -> GossipResponse:
    """Exchange the records of sites. Only members of a shared pool get the records of its other members."""
    return answer_gossip(call.invoker.did, request)
