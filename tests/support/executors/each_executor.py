"""Fixtures that repeat a test with each real executor."""

from collections.abc import Iterator

import pytest

from node.models import Node
from tests.support.deployments import factories
from tests.support.require import require
from workers.executors import registry


@pytest.fixture(params=["docker", "process"])
def executor(request: pytest.FixtureRequest) -> str:
    require("docker" if request.param == "docker" else "cgroup")
    return str(request.param)


@pytest.fixture
def node() -> Iterator[Node]:
    made = factories.make_node()
    yield made
    for executor in registry.get_executors(made.identity.did).values():
        for execution in executor.list_executions(made.identity.did):
            executor.remove(execution.execution_id)
        for deployment in executor.list_deployments(made.identity.did):
            executor.remove_deployment(deployment)
        executor.keep_spare_network(wanted=False)
