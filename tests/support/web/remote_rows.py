"""Rows as they are when a deployment is spread over this site and another one, for the tests of pages."""

from dataclasses import dataclass, field
from typing import Any

from django.utils import timezone

from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import Identity
from deployments.models import Bid, BidRequest, Deployment, Part
from node.models import Node, Peer
from tests.support.deployments.factories import make_allocation, make_ensemble, submit_ensemble
from tests.support.rows import create_instance_row

COST = {"price": 0.0, "rtt": 0.25, "load": 0.5, "speed": 0.0, "promises": 0.0, "balance": 0.1}


def create_known_site(name: str = "lab") -> Peer:
    """A site that is known here."""
    did = encode_did_key(PrivateKey.generate().public)
    return Peer.objects.create(did=did, name=name, via=Peer.Via.JOINED, rtt_ms=9.5)


def create_remote_node(peer: Peer, name: str = "rack-7") -> Node:
    """A node of another site."""
    key = PrivateKey.generate()
    identity = Identity.objects.create(did=encode_did_key(key.public), kind=Identity.Kind.PEER, name=name)
    return Node.known.create(
        identity=identity, name=name, peer_id=f"peer-{name}", cid=f"cid-{name}", public_key=b"", site=peer.did
    )


@dataclass
class SpreadDeployment:
    """`front` runs here and `back` on a node of another site, with an edge that was measured; made for bob."""

    people: Any
    peer: Peer = field(default_factory=create_known_site)

    def __post_init__(self) -> None:
        self.node = create_remote_node(self.peer)
        tree = make_ensemble(
            {"web": make_allocation("service"), "db": make_allocation("service")}, metadata={"name": "wide"}
        )
        tree["nodes"] = {"front": {"allocations": ["web"]}, "back": {"allocations": ["db"]}}
        tree["edges"] = [{"edges": ["front", "back"], "rtt": 10}]
        self.deployment = submit_ensemble(self.people.node, self.people.identity("bob"), tree)
        Deployment.objects.filter(pk=self.deployment.pk).update(
            status="Running", running_at=timezone.now(), attempt=2
        )
        self.deployment.refresh_from_db()
        here = self.people.node
        self.first = BidRequest.objects.create(deployment=self.deployment, round=1, request={})
        self.request = BidRequest.objects.create(
            deployment=self.deployment,
            round=2,
            request={},
            unanswered={self.peer.did: "no connection", "did:key:zNobodyKnows": "it is <late>"},
            links=[
                {"source": str(here.pk), "target": str(self.node.pk), "rtt_ms": 9.4, "error": "", "by": ""}
            ],
        )
        self.bid(self.first, self.node, "back", "lost", why={"message": "dearer in the first round"})
        self.bid(self.request, here, "front", "won", why={"message": "the only bid"})
        self.bid(
            self.request,
            here,
            "back",
            "refused",
            reasons=[
                {
                    "check": "gpu",
                    "message": "GPU memory is too small",
                    "needed": "141 GiB",
                    "available": "80 GiB",
                },
                {"check": "ports", "message": "port 80 is taken"},
            ],
        )
        self.bid(self.request, self.node, "back", "won", why={"message": "the least cost of 2 bids"})
        for name, node, part in (("front", here, "web"), ("back", self.node, "db")):
            create_instance_row(
                self.deployment,
                node,
                f"{name}.{part}",
                status="running",
                health="healthy" if name == "front" else "unhealthy",
            )
        self.share = Part.objects.create(
            deployment=self.deployment,
            site=self.peer.did,
            epoch=2,
            state=Part.State.ALLOCATED,
            trouble="no route to it",
            tries=3,
        )

    def bid(self, request: BidRequest, node: Node, name: str, verdict: str, **more: Any) -> Bid:
        """One answer; what offers has a cost."""
        more |= {} if verdict == "refused" else {"cost": 0.85, "terms": COST}
        return Bid.objects.create(request=request, node=node, ensemble_node=name, verdict=verdict, **more)
