"""A site with three people, on which the test does the worker's steps."""

from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import pytest
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment
from deployments.rules.states import ALLOCATION_TERMINAL, UNWANTED, Desired
from node.actors.invocation import invoke
from node.models import Node
from tests.support.deployments import factories
from tests.support.reports import report_prepared


def make_service(
    image: str = "web:1", *, cores: float = 0.25, more: dict[str, Any] | None = None, **params: Any
) -> Any:
    """Return the YAML tree of a container. `params` are members of its execution, `more` those of the allocation."""
    resources = {"cpu": {"cores": cores}, "ram": {"size": "256MiB"}, "disk": {"size": "1GiB"}}
    execution = {"type": "docker", "image": image} | params
    return factories.make_allocation(
        "service", executor="docker", execution=execution, resources=resources, **more or {}
    )


def make_shop_ensemble(web: Any = None, **others: Any) -> dict[str, Any]:
    """Return an ensemble with a web server, and a database on a volume."""
    allocations = {
        "web": web or make_service(),
        "db": make_service("db:1", more={"volumes": ["shop_data:/data"]}),
    } | others
    return factories.make_ensemble(
        {name: one for name, one in allocations.items() if one}, metadata={"name": "shop"}
    )


@dataclass
class Scene:
    node: Node
    root: Identity
    alice: Identity
    bob: Identity
    key: str = ""

    def ask(self, verb: str, who: Identity | None = None, **payload: Any) -> dict[str, Any]:
        path = verb if verb.startswith("/") else f"/dms/node/deployment/{verb}"
        return invoke(
            identity=who or self.alice, path=path, payload=payload, source="rest", node=self.node
        ).wire()

    def refusal(self, verb: str, who: Identity | None = None, **payload: Any) -> Refusal:
        with pytest.raises(Refusal) as caught:
            self.ask(verb, who, **payload)
        return caught.value

    def run(self, tree: dict[str, Any]) -> None:
        """Deploy an ensemble as alice, and bring it up."""
        self.key = self.ask("new", Ensemble=tree)["EnsembleID"]
        self.work()

    def apply(self, tree: dict[str, Any], who: Identity | None = None, **more: Any) -> dict[str, Any]:
        return self.ask("update", who, EnsembleID=self.key, Ensemble=tree, **more)

    def plan(self, tree: dict[str, Any], who: Identity | None = None) -> dict[str, Any]:
        return self.ask("update/plan", who, ID=self.key, Ensemble=tree)

    def history(self) -> list[tuple[int, str]]:
        return [(one["number"], one["state"]) for one in self.ask("info/history", ID=self.key)["Versions"]]

    @property
    def row(self) -> Deployment:
        return Deployment.objects.get(pk=self.key)

    def work(self) -> None:
        """Do all that a worker would. The image `broken` does not start, and `failing` fails."""
        while deployment_advance(self.key) and any([_step(row) for row in self.row.instances.all()]):  # noqa: C419
            pass


def _step(row: Allocation) -> bool:
    if row.status in ALLOCATION_TERMINAL:
        return False
    if row.desired in UNWANTED:
        return factories.report_ended(row, "stopped")
    if row.status != "pending":
        return False
    if row.workload.document()["image"] == "broken":
        return factories.report_ended(row, "start_failed", None)
    if row.desired == Desired.STANDBY and row.prepared_at is None:
        report_prepared(row)
        return True
    if row.desired != Desired.RUN or not factories.started(row):
        return False
    if row.type == "task":
        failing = row.workload.document()["image"] == "failing"
        return factories.report_ended(row, "exit_code" if failing else "completed", int(failing))
    return bool(Allocation.objects.filter(pk=row.pk).update(up_at=timezone.now() - timedelta(minutes=1)))
