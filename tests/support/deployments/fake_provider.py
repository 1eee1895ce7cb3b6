"""A provider that is played, and what an orchestrator does with it, for the tests of what runs on other sites."""

import time
from collections import defaultdict
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from functools import partial
from typing import Any

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Anchor
from capabilities.rules import gojson
from capabilities.rules.refusal import Refusal
from capabilities.selectors import CONTEXT
from deployments.bids.rules.signed import BidTerms, sign_bid, sign_refusal
from deployments.bids.services import rounds
from deployments.engine import advance
from deployments.engine.advance import deployment_advance
from deployments.models import AcceptedSite, BidRequest, Deployment, Part
from deployments.remote.messages import JobState
from deployments.remote.services.received_reports import receive_job_report
from deployments.rules import states
from node.actors.rules.envelope import Envelope
from node.models import Node, Onboarding, Peer
from node.peers.rules.delivery import Unreachable
from node.peers.services.peers import upsert_peer
from node.peers.services.remote_nodes import upsert_remote_node
from node.profile.rules.location import Coordinates
from tests.support.deployments import factories
from tests.support.node.fake_site import FakeSite
from tests.support.node.messaging import LocalSite
from workers.tasks import sites


@dataclass
class FakeJob:
    """What a played provider knows of one ensemble: its instances by name and round."""

    epoch: int = 0  # 0 without a commit
    generation: int = 0
    instances: dict[tuple[str, int], dict[str, Any]] = field(default_factory=dict)

    def step_of(self, asked: dict[str, Any]) -> str:
        wishes = {(one["Name"], one["Round"]): one["Desired"] for one in asked["Instances"]}
        had = {key: one["Desired"] for key, one in self.instances.items()}
        if any(wish == "hold" and key not in had for key, wish in wishes.items()):
            return "commit"
        if any(wish == "run" and had.get(key) in ("hold", "standby") for key, wish in wishes.items()):
            return "allocate"
        return "revert" if set(wishes.values()) <= {"stop"} else "part"

    def take(self, asked: dict[str, Any]) -> None:
        if asked["Generation"] <= self.generation:
            return
        wishes = {(one["Name"], one["Round"]): one for one in asked["Instances"]}
        begun = {
            key: one for key, one in self.instances.items() if one["Desired"] in ("run", "stop", "retire")
        }
        retired = {key: one | {"Desired": "retire"} for key, one in begun.items()}
        # A later instance of an allocation replaces the earlier one.
        names = {name for name, _ in wishes}
        self.instances = {key: one for key, one in retired.items() if key[0] not in names} | wishes
        self.generation = asked["Generation"]


@dataclass
class FakeProvider:
    """Another site with one node, which bids for everything and does what it is told, unless a test says otherwise.

    A wanted part is named by what it does: `commit` holds room, `allocate` starts, and `revert` stops everything. Any
    other counts as `part`.
    """

    other: FakeSite = field(default_factory=FakeSite)
    price: str = ""
    coordinates: Coordinates | None = None
    refuses: dict[str, Refusal] = field(default_factory=dict)
    declines: list[dict[str, str]] = field(default_factory=list)  # its reasons not to bid
    status: str = "Provisioning"
    states: dict[str, str] = field(default_factory=lambda: {"one": "running"})
    lapsed: bool = False  # its lease was over
    spoil: Any = lambda bids: bids
    told: list[str] = field(default_factory=list)
    odd: dict[str, Any] = field(default_factory=dict)
    last: str = ""  # with its answer to this it is gone
    started_at: str = field(default_factory=lambda: timezone.now().isoformat())
    committed: dict[str, Any] = field(default_factory=dict)
    jobs: defaultdict[str, FakeJob] = field(default_factory=lambda: defaultdict(FakeJob))
    prepared: bool = False  # what stands by
    ports: dict[str, list[int]] = field(default_factory=dict)
    default_rights: bool = False
    router: str = ""  # the engine on which it runs routers
    host: str = "there.example"
    sequence: int = 0
    terms: dict[str, Any] = field(default_factory=dict)  # further members of its bids

    def __post_init__(self) -> None:
        self.other.answer = self.answer

    @property
    def peer_id(self) -> str:
        return self.other.key.public.peer_id()

    def answer(self, envelope: Envelope) -> Any:
        asked = envelope.payload()
        word = envelope.behavior.rsplit("/", 1)[1]
        key = asked.get("EnsembleID") or envelope.behavior.split("/")[3]
        job = self.jobs[key]
        word = job.step_of(asked) if word == "part" else word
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
        if word != "commit" and not job.epoch:
            raise Refusal("not_found", "no job here", status=404)
        job.epoch = asked["Epoch"]
        if "Generation" in asked:
            job.take(asked)
        return self.report(key)

    def bids(self, asked: dict[str, Any]) -> list[dict[str, Any]]:
        price = {"amount": self.price, "currency": "EUR"} if self.price else {}
        terms = BidTerms(
            price=price,
            host=self.host,
            valid_until=timezone.now() + timedelta(minutes=5),
            coordinates=self.coordinates,
            default_rights=self.default_rights,
            router=self.router,
            **self.terms,
        )
        sign = (
            partial(sign_refusal, reasons=self.declines) if self.declines else partial(sign_bid, terms=terms)
        )
        return [
            sign(
                self.other.key,
                ensemble_id=asked["ID"],
                ensemble_node=item["V1"]["NodeID"],
                nonce=asked["Nonce"],
                peer=self.peer_id,
                did=self.other.did,
                location={"continent": "Asia"},
            )
            for item in asked["Request"]
        ]

    def row(self, name: str, status: str, attempt: int = 1) -> dict[str, Any]:
        row = {"node": "m" if name == "two" else "n", "name": name, "status": status, "attempt": attempt}
        return row | ({"started_at": self.started_at} if status == "running" else {})

    def instance(self, wish: dict[str, Any]) -> dict[str, Any]:
        name, desired = wish["Name"], wish["Desired"]
        status = "pending" if desired in ("hold", "standby") else self.states.get(name, "pending")
        if (
            desired in ("stop", "retire")
            and self.status in states.TERMINAL
            and status in ("pending", "running")
        ):
            status = "terminated"
        attempt = (
            wish["Attempts"]
            if desired in ("hold", "standby")
            else max(1, wish["Attempts"], wish["DesiredAttempt"])
        )
        return self.row(name, status, attempt) | {
            "round": wish["Round"],
            "prepared_at": self.started_at if self.prepared and desired != "hold" else "",
            "wanted": desired in states.WANTED,
            "ports": self.ports.get(name, []),
            "host": self.host,
        }

    def report(self, key: str, epoch: int = 0, **more: Any) -> dict[str, Any]:
        job, self.sequence = self.jobs[key], max(time.time_ns() // 1000, self.sequence + 1)
        rows = [self.instance(wish) for wish in job.instances.values()]
        return {
            "EnsembleID": key,
            "Epoch": epoch or job.epoch,
            "Sequence": self.sequence,
            "Generation": job.generation,
            "Status": self.status,
            "Reason": "",
            "LeaseOver": self.lapsed,
            "Allocations": rows,
            "Metered": [
                [
                    f"{row['name']}~{row['round']}",
                    0,
                    int(datetime.fromisoformat(self.started_at).timestamp()),
                    None,
                ]
                for row in rows
                if row["status"] == "running"
            ],
        } | more


def register_provider(here: LocalSite, provider: FakeProvider, *paths: str) -> None:
    upsert_peer(provider.other.record(), Peer.Via.JOINED)
    token = provider.other.token(here.node.identity.did, *paths or ["/dms/deployment"])
    Anchor.objects.create(
        context=CONTEXT,
        kind=Anchor.Kind.PROVIDE,
        key=token.key,
        token=token.document(),
        expires_at=timezone.now() + timedelta(hours=1),
    )


def offer_capacity(here: LocalSite) -> None:
    """Let this site's own node have room."""
    Onboarding.objects.create(
        node=here.node, cpu_centicores=200, ram_bytes=factories.GIB, disk_bytes=10 * factories.GIB
    )
    Node.objects.update(executors={"process": {"available": True, "detail": "", "hint": ""}})


def submit_deployment(here: LocalSite, **root: Any) -> Deployment:
    tree = {
        "allocations": {"one": factories.make_allocation("service")},
        "nodes": {"n": {"allocations": ["one"], **root.pop("spec", {})}},
    } | root
    for site in Peer.objects.all():  # as if the root had joined them
        AcceptedSite.objects.get_or_create(identity=here.root, site=site.did)
    deployment = factories.submit_ensemble(here.node, here.root, tree)
    deployment_advance(deployment.pk)
    return deployment


def collect_bids(deployment: Deployment) -> BidRequest:
    request = BidRequest.objects.filter(deployment=deployment).latest("pk")
    with pytest.MonkeyPatch.context() as patch:
        # A machine that stands still for a while must not end the round before the played site has answered.
        patch.setattr(rounds, "NUMBERS", replace(NUMBERS, bid_window_s=60.0))
        sites.collect_bids(request.pk)
    return request


def step_parts(deployment: Deployment) -> None:
    for part in Part.objects.filter(deployment=deployment).order_by("pk"):
        sites.advance_part(part.pk)


def deliver_report(there: FakeProvider, deployment: Deployment, report: dict[str, Any] | None = None) -> str:
    """Let the site report; return why its job is not wanted, if it is not."""
    state = JobState.model_validate(report or there.report(deployment.pk))
    gojson.dumps(state.network)  # raises for what a real site could not send
    return receive_job_report(there.other.did, state, timezone.now())


def make_messages_due(deployment: Deployment) -> None:
    """Let the pause before the next message to each site be over."""
    Part.objects.update(next_at=timezone.now())
    step_parts(deployment)


def simulate_silence(since: timedelta) -> list[str]:
    """Let the sites not have been heard of for so long, and sweep. Return the deployments that the sweep found."""
    Part.objects.update(heard_at=timezone.now() - since)
    found = advance.list_silent_site_deployments(timezone.now())
    for key in found:
        deployment_advance(key)
    return found


def hand_over_instance(deployment: Deployment, name: str) -> Part:
    """Put an instance on a further site, as far on as the first. No worker sends its messages; return its part."""
    other = FakeSite(name="further")
    node = upsert_remote_node(
        upsert_peer(other.record(), Peer.Via.JOINED), other.key.public.peer_id(), other.actor, {}
    )
    deployment.allocations.filter(name=name).update(node=node)
    part = deployment.parts.get()
    part.pk, part.site, part.lease_until = None, other.did, timezone.now() + timedelta(hours=1)
    part.save()
    return part


def again(deployment: Deployment) -> Deployment:
    deployment.refresh_from_db()
    return deployment


def start_remote_deployment(here: LocalSite, there: FakeProvider, **more: Any) -> Deployment:
    deployment = submit_deployment(here, **more)
    collect_bids(deployment)
    step_parts(deployment)
    assert again(deployment).status == states.RUNNING
    return deployment
