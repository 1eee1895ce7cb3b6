"""Many starts at once on the real engine."""

from concurrent.futures import ThreadPoolExecutor

from tests.integration.docker_rig import Rig
from workers.executors.base import ExecutionState

STARTS = 24


def test_many_starts_from_eight_threads_all_run_with_unique_addresses(rig: Rig) -> None:
    requests = [rig.request("sleep", "600", dns_name=f"a{n}") for n in range(STARTS)]
    rig.docker.start(requests[0])
    with ThreadPoolExecutor(8) as pool:
        found = list(pool.map(rig.docker.start, requests))
    assert {execution.state for execution in found} == {ExecutionState.RUNNING}
    assert len({execution.priv_addr for execution in found}) == STARTS
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(lambda request: rig.docker.remove(request.execution_id), requests))
    assert rig.docker.list_executions(rig.node) == []
