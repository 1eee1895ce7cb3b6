"""An orchestrator that is played: it sends its messages straight to this site's handlers."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from deployments.bids.rules.request import RequestedEnsemble
from deployments.engine import provider
from deployments.engine.advance import deployment_advance
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.parts import extract_ensemble_part
from deployments.models import Allocation, Deployment, Job
from deployments.remote.messages import (
    PartRequest,
    WantedInstance,
)
from deployments.remote.rules import RemoteInstanceReport
from deployments.remote.services.bids import respond_to_bid_request
from deployments.remote.services.reports import respond_with_job_report
from deployments.rules.states import Desired
from deployments.rules.versions import extract_allocations
from node.models import Node
from tests.support.deployments import factories

ID = "ab" * 32
Tree = dict[str, Any]


def part(tree: Tree) -> Tree:
    ensemble, _ = factories.parse_or_refuse(tree)
    return serialize_ensemble(extract_ensemble_part(ensemble, list(ensemble.nodes)))


def commit(
    site: Identity,
    node: Node,
    tree: Tree,
    epoch: int = 1,
    *,
    key: str = ID,
    now: datetime | None = None,
    nonce: int = 0,
    nodes: Mapping[str, str] = {},
    attempts: Mapping[str, int] = {},
    **more: Any,
) -> Deployment:
    """Ask this site to hold room for all allocations of a tree, by default on `node` and in the round `epoch`."""
    held = [
        WantedInstance(
            name=name,
            round=nonce or epoch,
            peer=nodes.get(node_name, node.peer_id),
            desired=Desired.HOLD,
            attempts=attempts.get(name, 0),
        )
        for node_name, ensemble_node in tree["nodes"].items()
        for name in ensemble_node["allocations"]
    ]
    return _send_part(site, key, epoch, now, **{"instances": held, "ensemble": part(tree)} | more)


def allocate(
    site: Identity,
    epoch: int = 1,
    *,
    key: str = ID,
    now: datetime | None = None,
    lease_s: float = 0,
    **more: Any,
) -> None:
    """Ask this site to start what `commit` has held. With `lease_s`, the instances are leased."""
    running = [
        WantedInstance(
            name=row.name, round=epoch, peer=row.node.peer_id, desired=Desired.RUN, leased=bool(lease_s)
        )
        for row in Allocation.objects.filter(deployment=key, round=epoch)
    ]
    _send_part(site, key, epoch, now, instances=running, lease_s=lease_s or NUMBERS.job_lease_s, **more)


def _send_part(site: Identity, key: str, epoch: int, now: datetime | None, **fields: Any) -> Deployment:
    generation = Job.objects.filter(pk=key).values_list("generation", flat=True).first() or 0
    header = {
        "ensemble_id": key,
        "epoch": epoch,
        "generation": generation + 1,
        "lease_s": NUMBERS.job_lease_s,
    }
    return provider.accept_part_request(
        site, PartRequest.model_validate(header | fields), now or timezone.now()
    )


@dataclass
class FakeOrchestrator:
    """Another site. `wishes` has its wanted instances by name and round."""

    site: Identity
    node: Node
    tree: Tree
    key: str = ID
    generation: int = 0
    wishes: dict[tuple[str, int], Tree] = field(default_factory=dict)
    sent: list[PartRequest] = field(default_factory=list)

    def bid(self, number: int, *names: str, **more: Any) -> None:
        whole, _ = factories.parse_or_refuse(self.tree)
        ensemble = replace(extract_allocations(whole, names), max_runtime_ns=whole.max_runtime_ns)
        respond_to_bid_request(
            self.site,
            RequestedEnsemble.from_ensemble(ensemble).document(self.key, number) | more,
            timezone.now(),
        )

    def wish(self, desired: str, *names: str, number: int = 1, **more: Any) -> FakeOrchestrator:
        for name in names:
            known = self.wishes.get(
                (name, number), {"name": name, "round": number, "peer": self.node.peer_id}
            )
            self.wishes[name, number] = known | {"desired": desired} | more
        return self

    def message(self, **more: Any) -> Tree:
        self.generation += 1
        return {
            "ensemble_id": self.key,
            "epoch": 1,
            "generation": self.generation,
            "instances": list(self.wishes.values()),
            "ensemble": part(self.tree),
            "lease_s": 20,
        } | more

    def send(self, **more: Any) -> None:
        self.sent.append(PartRequest.model_validate(self.message(**more)))
        provider.accept_part_request(self.site, self.sent[-1], timezone.now())

    def hold(self, *names: str, number: int = 1, **more: Any) -> None:
        self.bid(number, *names)
        self.wish("hold", *names, number=number).send(**more)

    def run(self, *names: str, number: int = 1, leased: bool = False) -> None:
        """Place and start allocations."""
        self.hold(*names, number=number)
        self.wish("run", *names, number=number, leased=leased).send()
        for name in names:
            factories.started(self.row(name, number))
        deployment_advance(self.key)

    def stop(self, name: str) -> None:
        self.wish("stop", name).send()
        factories.report_ended(self.row(name), "stopped", None)
        deployment_advance(self.key)

    def start(self, name: str, **more: Any) -> None:
        self.wish("run", name, desired_attempt=self.row(name).attempt + 1).send(**more)

    def row(self, name: str, number: int = 1) -> Allocation:
        return Allocation.objects.get(deployment=self.key, name=name, round=number)

    @property
    def job(self) -> Deployment:
        return Deployment.objects.get(pk=self.key)

    def report(self) -> dict[tuple[str, int], RemoteInstanceReport]:
        return {
            (one.name, one.round): one
            for one in respond_with_job_report(self.key, timezone.now()).parse_instance_reports()
        }
