"""Build execution requests for the Docker executor."""

from pathlib import Path
from typing import Any

from deployments.ensemble.workload.model import Workload
from workers.docker.rules import container
from workers.executors.order import ExecutionRequest

AROUND = container.HostSettings(
    network="dms-net", bind_address="0.0.0.0", pids_max=64, log_max_bytes=1000, host_config={}
)


def make_request(**changes: Any) -> ExecutionRequest:
    values: dict[str, Any] = {
        "execution_id": "e",
        "allocation_id": "d_n.a",
        "deployment_id": "d",
        "attempt": 1,
        "node_did": "did:key:n",
        "owner_did": "did:key:o",
        "type": "task",
        "workload": Workload.from_params(changes.pop("params", {"image": "app"})),
        "cpu_centicores": 150,
        "ram_bytes": 1 << 30,
        "disk_bytes": 1 << 30,
        "dns_name": "web",
        "work_dir": Path("/nowhere"),
    }
    return ExecutionRequest(**(values | changes))
