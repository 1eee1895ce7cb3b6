"""Run a container whose image the node builds first."""

from tests.integration.docker_rig import Rig
from workers.executors.base import Cause
from workers.executors.order import ExecutionRequest


def build_and_run(rig: Rig, request: ExecutionRequest) -> tuple[str, str]:
    """Start it; return what the build wrote, and what the container wrote."""
    rig.docker.start(request)
    assert rig.ended(request.execution_id).cause is Cause.COMPLETED
    return rig.text(request.execution_id, "stderr"), rig.text(request.execution_id, "stdout")
