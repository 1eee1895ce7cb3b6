"""An array on a node with room for four tasks, whose workers the test plays."""

from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

from django.utils import timezone

from capabilities.models import Identity
from deployments.arrays.feeder import advance_array
from deployments.engine.advance import deployment_advance, handle_freed_resources
from deployments.models import Allocation, Array, ArrayTask, Deployment
from deployments.rules import states
from node.actors.invocation import invoke
from node.models import Node
from tests.support.deployments import factories

TASK = factories.make_ensemble({"main": factories.make_allocation()})


def ask(identity: Identity, verb: str, **payload: Any) -> dict[str, Any]:
    """Invoke a behavior below /dms/node/deployment."""
    return invoke(
        identity=identity, path=f"/dms/node/deployment/{verb}", payload=payload, source="rest"
    ).wire()


@dataclass
class Batch:
    """An array. `coming` has the deployments whose logs and results are still on their way."""

    node: Node
    owner: Identity
    key: str
    coming: set[str] = field(default_factory=set)

    @classmethod
    def of(cls, node: Node, owner: Identity, indices: str, **more: Any) -> Batch:
        """Submit an array, and start what has room."""
        asked = {"Ensemble": TASK, "Indices": indices, "Name": "sweep"} | more
        made = cls(node, owner, ask(owner, "array/new", **asked)["Array"]["ID"])
        made.turn()
        return made

    @property
    def row(self) -> Array:
        return Array.objects.get(pk=self.key)

    def task(self, index: int) -> ArrayTask:
        return ArrayTask.objects.get(array=self.key, index=index)

    def having(self, state: str) -> list[int]:
        return list(self.row.tasks.filter(state=state).order_by("index").values_list("index", flat=True))

    def feed(self, later_s: float = 0) -> None:
        now = timezone.now() + timedelta(seconds=later_s)
        advance_array(self.key, lambda row: row.deployment_id in self.coming, now)

    def turn(self, later_s: float = 0) -> None:
        """Do what the workers would do: feed, place, start, and feed again."""
        self.feed(later_s)
        handle_freed_resources(self.node)
        unfinished = Deployment.objects.filter(status__in=states.UNFINISHED).order_by("created_at")
        for key in unfinished.filter(running_at=None).values_list("pk", flat=True):
            deployment_advance(key)
            for row in Allocation.objects.filter(deployment=key, status="pending", node__site=""):
                factories.started(row)
                deployment_advance(key)
        self.feed(later_s)

    def end(self, index: int, code: int = 0, cause: str = "") -> None:
        """Let the try of a task end."""
        key = self.task(index).deployment_id
        assert key is not None
        row = Allocation.objects.get(deployment=key, current=True)
        factories.report_ended(row, cause or ("exit_code" if code else "completed"), code)
        deployment_advance(key)

    def finish(self, *failing: int) -> None:
        """Let tasks end until the array has."""
        for _ in range(20):
            for index in self.having("running"):
                self.end(index, 3 if index in failing else 0)
            self.turn()
            if self.row.ended:
                return
        raise AssertionError("the array does not end")
