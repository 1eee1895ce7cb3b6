"""What else runs on the machine, as rows: over a stand-in engine."""

import pytest

from node.models import ForeignContainer
from tests.support.deployments.factories import make_node
from workers.executors.base import Cause, ExecutionStats, ExecutorError, ExternalContainer
from workers.executors.services import ExternalContainerWatch

pytestmark = pytest.mark.django_db
SECOND_NS = 1_000_000_000


class Engine:
    def __init__(self) -> None:
        self.turn = 0
        self.away = False

    def list_external_containers(self, node_did: str) -> list[ExternalContainer]:
        if self.away:
            raise ExecutorError(Cause.ENGINE_UNREACHABLE, "it hangs", transient=True)
        self.turn += 1
        stats = ExecutionStats(
            read_ns=self.turn * 30 * SECOND_NS, cpu_ns=self.turn * 3 * SECOND_NS, ram_used_bytes=5 << 20
        )
        return [
            ExternalContainer(
                container_id="c1", name="database", image="postgres:16", state="running", stats=stats
            ),
            ExternalContainer(container_id="c2", name="old", image="x", state="exited"),
        ]


def test_second_poll_gives_cpu_usage_and_an_engine_outage_keeps_the_rows() -> None:
    engine = Engine()
    watch = ExternalContainerWatch(make_node(), {"docker": engine})  # type: ignore[dict-item]
    assert watch.poll() == 2
    assert ForeignContainer.objects.get(name="database").cpu_percent is None
    assert watch.poll() == 2
    row = ForeignContainer.objects.get(name="database")
    assert (row.cpu_percent, row.ram_used_bytes, row.executor) == (10.0, 5 << 20, "docker")
    assert ForeignContainer.objects.get(name="old").ram_used_bytes is None
    engine.away = True
    assert watch.poll() == 0
    assert ForeignContainer.objects.count() == 2
