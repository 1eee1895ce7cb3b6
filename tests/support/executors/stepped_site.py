"""One node on the real engines, the turns of its worker taken by hand."""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from docker import DockerClient

from capabilities.models import Identity
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment
from node.models import Node
from tests.integration.docker_rig import wait_for
from tests.support import runner as run
from tests.support.deployments import factories
from tests.support.job_caches import remove_job_caches
from workers.executors import registry
from workers.executors.base import Executor
from workers.images.base import REFERENCE
from workers.runner.health.runner import HealthCheckRunner, HealthWakeup

WAIT_S = 60.0


class SteppedSite:
    """One node, its worker's turns taken by hand."""

    def __init__(self, node: Node, owner: Identity | None = None) -> None:
        self.node = node
        self.owner = owner
        self.executors = registry.get_executors(node.identity.did)
        self.runner = HealthCheckRunner(
            node.pk, self.executors, spawn=lambda _, work: work(), wakeup=HealthWakeup()
        )

    @property
    def docker(self) -> Executor:
        return self.executors["docker"]

    def deploy(self, allocations: dict[str, Any], deadline_s: float | None = None, **root: Any) -> Deployment:
        tree = factories.make_ensemble(allocations, **root)
        deployment = factories.submit_ensemble(
            self.node, self.owner or factories.make_owner(), tree, deadline_s=deadline_s
        )
        deployment_advance(deployment.pk)
        return deployment

    def turn(self) -> None:
        """What a worker does all the time: start what waits, check, collect what has ended."""
        run.resume_work(self.node)
        self.runner.dispatch_due_checks()
        for row in Allocation.objects.filter(node=self.node, status="running"):
            run.collect_execution(row.execution_id)

    def until(self, condition: Callable[[], bool], what: str) -> None:
        def look() -> bool:
            self.turn()
            return condition()

        wait_for(look, what, WAIT_S)


def get_allocation(deployment: Deployment, name: str) -> Allocation:
    return deployment.allocations.get(name=name)


def make_container(*command: str, kind: str = "service", **more: Any) -> dict[str, Any]:
    execution = {"type": "docker", "image": REFERENCE, "cmd": list(command)}
    return factories.make_allocation(kind, executor="docker", execution=execution) | more


@pytest.fixture
def site(docker_client: DockerClient) -> Iterator[SteppedSite]:
    made = SteppedSite(factories.make_node())
    did = made.node.identity.did
    with remove_job_caches():
        yield made
    for execution in made.docker.list_executions(did):
        made.docker.remove(execution.execution_id)
    for deployment_id in made.docker.list_deployments(did):
        with contextlib.suppress(Exception):
            made.docker.remove_deployment(deployment_id)
    made.docker.keep_spare_network(wanted=False)
