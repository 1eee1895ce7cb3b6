"""A provider that is played, and what an orchestrator does with it, for the tests of what runs on other sites."""

from __future__ import annotations

import time
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities.models import Anchor
from capabilities.rules.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from capabilities.selectors import CONTEXT
from deployments.bids.rules.signed import Terms, bid_sign
from deployments.bids.services import rounds
from deployments.engine.advance import deployment_advance
from deployments.models import BidRequest, Deployment, Share
from deployments.rules import states
from node.actors.rules.envelope import Envelope
from node.capability.rules.location import Coordinates
from node.models import Node, Onboarding, Peer
from node.peers.rules.delivery import Unreachable
from node.peers.services.peers import peer_learn
from tests.unit.deployments import world
from tests.unit.node.doorway import House
from tests.unit.node.other_site import Other
from workers.tasks import sites

PORTS = {"one": [{"public": 20001, "private": 80, "protocol": "tcp"}]}


@dataclass
class Provider:
    """Another site with one node, which bids for everything and does what it is told, unless a test says otherwise."""

    other: Other = field(default_factory=Other)
    price: str = ""
    coordinates: Coordinates | None = None
    refuses: dict[str, Refusal] = field(default_factory=dict)
    status: str = "Provisioning"
    states: dict[str, str] = field(default_factory=lambda: {"one": "running"})
    lapsed: bool = False  # its lease was over
    spoil: Any = lambda bids: bids
    told: list[str] = field(default_factory=list)
    odd: dict[str, Any] = field(default_factory=dict)
    last: str = ""  # with its answer to this it is gone
    started_at: str = field(default_factory=lambda: timezone.now().isoformat())
    committed: dict[str, Any] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.other.answer = self.answer

    @property
    def peer_id(self) -> str:
        return self.other.key.public.peer_id()

    def answer(self, envelope: Envelope) -> Any:
        asked = envelope.payload()
        word = envelope.behavior.rsplit("/", 1)[1]
        self.told.append(word)
        if word == self.last:
            self.other.failures = [Unreachable("connect", "nobody listens")] * 99
        if word == "commit":
            self.committed = asked
        if word in self.refuses:
            raise self.refuses[word]
        if word in self.odd:
            return self.odd[word]
        if word == "request":
            return {"EnsembleID": asked["ID"], "Nonce": asked["Nonce"], "Bids": self.spoil(self.bids(asked))}
        if word == "commit":
            return {"Ports": PORTS, "Host": "there.example", "Until": ""}
        return self.report(asked.get("EnsembleID") or envelope.behavior.split("/")[3], asked["Epoch"])

    def bids(self, asked: dict[str, Any]) -> list[dict[str, Any]]:
        price = {"amount": self.price, "currency": "EUR"} if self.price else {}
        terms = Terms(
            price=price,
            host="there.example",
            valid_until=timezone.now() + timedelta(minutes=5),
            coordinates=self.coordinates,
        )
        return [
            bid_sign(
                self.other.key,
                ensemble_id=asked["ID"],
                ensemble_node=item["V1"]["NodeID"],
                nonce=asked["Nonce"],
                peer=self.peer_id,
                did=self.other.did,
                location={"continent": "Asia"},
                terms=terms,
            )
            for item in asked["Request"]
        ]

    def report(self, key: str, epoch: int, **more: Any) -> dict[str, Any]:
        rows = [
            {"node": "m" if name == "two" else "n", "name": name, "status": status, "attempt": 1}
            | ({"started_at": self.started_at} if status == "running" else {})
            for name, status in self.states.items()
        ]
        return {
            "EnsembleID": key,
            "Epoch": epoch,
            "Sequence": time.time_ns() // 1000,
            "Status": self.status,
            "Reason": "",
            "LeaseOver": self.lapsed,
            "Allocations": rows,
        } | more


def known(here: House, provider: Provider) -> None:
    peer_learn(provider.other.record(), Peer.Via.JOINED)
    token = provider.other.token(here.node.identity.did, "/dms/deployment")
    Anchor.objects.create(
        context=CONTEXT,
        kind=Anchor.Kind.PROVIDE,
        key=token.key,
        token=token.document(),
        expires_at=timezone.now() + timedelta(hours=1),
    )


def take_work(here: House) -> None:
    """Let this site's own node have room."""
    Onboarding.objects.create(
        node=here.node, cpu_centicores=200, ram_bytes=world.GIB, disk_bytes=10 * world.GIB
    )
    Node.objects.update(executors={"process": {"available": True, "detail": "", "hint": ""}})


def submitted(here: House, **root: Any) -> Deployment:
    tree = {
        "allocations": {"one": world.allocation("service")},
        "nodes": {"n": {"allocations": ["one"], **root.pop("spec", {})}},
    } | root
    deployment = world.submit(here.node, here.root, tree)
    deployment_advance(deployment.pk)
    return deployment


def bids_in(deployment: Deployment) -> BidRequest:
    request = BidRequest.objects.filter(deployment=deployment).latest("pk")
    with pytest.MonkeyPatch.context() as patch:
        # A machine that stands still for a while must not end the round before the played site has answered.
        patch.setattr(rounds, "NUMBERS", replace(NUMBERS, bid_window_s=60.0))
        sites.collect(request.pk)
    return request


def steps(deployment: Deployment) -> None:
    for share in Share.objects.filter(deployment=deployment).order_by("pk"):
        sites.step(share.pk)


def again(deployment: Deployment) -> Deployment:
    deployment.refresh_from_db()
    return deployment


def running(here: House, there: Provider, **more: Any) -> Deployment:
    deployment = submitted(here, **more)
    bids_in(deployment)
    steps(deployment)
    assert again(deployment).status == states.RUNNING
    return deployment
