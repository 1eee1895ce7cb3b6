"""A deployment of bob whose one service the engine has moved from a lost machine to another one."""

from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.engine.advance import deployment_advance
from deployments.machines.loss import handle_node_heartbeat, record_lost_nodes
from deployments.models import Allocation, AllocationSample, Deployment
from node.actors.invocation import invoke
from node.models import Node, Onboarding
from tests.support.deployments import factories
from tests.support.web.people import People

WEB = {"type": "docker", "image": "nginx:1.27"}


@dataclass
class MovedDeployment:
    """`old` had attempt 1 and used 1 MiB; `new` has attempt 2 and uses 2 MiB."""

    people: People
    deployment: Deployment
    old: Allocation
    new: Allocation

    @property
    def id(self) -> str:
        """The id of the allocation."""
        return f"{self.deployment.pk}_here.web"

    def get(self, path: str, **params: Any) -> Any:
        """Return what the API answers to bob."""
        answer = self.people.client("bob").get(f"/api/v1{path}", params)
        assert answer.status_code == 200, (path, answer.content)
        return answer.json() if "json" in answer["Content-Type"] else answer.content

    def post(self, path: str) -> Any:
        """Return the response to a verb of bob."""
        return self.people.client("bob").post(f"/api/v1{path}", content_type="application/json")

    def call(self, path: str, **payload: Any) -> Any:
        """Return what a behavior answers to bob, on the machine that has the service now."""
        bob = self.people.identity("bob")
        return invoke(identity=bob, path=path, payload=payload, node=self.new.node, source="rest").wire()


def create_moved_deployment(people: People) -> MovedDeployment:
    """Deploy on one of two further machines, and lose that one."""
    Onboarding.objects.filter(node=people.node).update(cpu_centicores=1)
    for _ in range(2):
        handle_node_heartbeat(factories.make_node(), timezone.now(), starting=True)
    volume = {"type": "local", "name": "data", "src": "data", "mount_destination": "/data"}
    node = {
        "allocations": ["web"],
        "failure_recovery": "redeploy",
        "ports": [{"public": 18080, "private": 80, "allocation": "web"}],
    }
    tree = factories.make_ensemble(
        {"web": factories.make_allocation("service", volumes=[volume], executor="docker", execution=WEB)},
        nodes={"here": node},
        metadata={"name": "shop"},
    )
    deployment = factories.submit_ensemble(people.node, people.identity("bob"), tree)
    old = _run(deployment, 1)
    long_ago = timezone.now() - timedelta(seconds=NUMBERS.part_lost_s + NUMBERS.node_lost_after_s)
    Node.objects.filter(pk=old.node_id).update(last_seen_at=long_ago)
    record_lost_nodes(timezone.now())
    Node.objects.filter(pk=old.node_id).update(lost_at=long_ago)
    new = _run(deployment, 2)
    assert new.node_id != old.node_id
    deployment.refresh_from_db()
    old.refresh_from_db()
    return MovedDeployment(people, deployment, old, new)


def _run(deployment: Deployment, mebibytes: int) -> Allocation:
    deployment_advance(deployment.pk)
    factories.started(deployment.allocations.get())
    assert deployment_advance(deployment.pk) == "Running"
    row = deployment.allocations.get()
    AllocationSample.objects.create(allocation=row, attempt=row.attempt, ram_used_bytes=mebibytes << 20)
    return row
