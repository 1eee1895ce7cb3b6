"""A simulated week in which three sites are switched off, suspended and taken back at random."""

import pytest

from bench.sim.homes import OUTAGES, Homes
from tests.support.examples import get_search_seed

pytestmark = [pytest.mark.ci, pytest.mark.release, pytest.mark.timeout(1800)]


def test_every_task_finishes_once_and_no_service_stays_down():
    homes = Homes(get_search_seed())
    homes.run(hours=7 * 24)

    assert set(homes.outages) == set(OUTAGES) and len(homes.tasks) > 20
    assert not homes.duplicates
    for key, task in homes.tasks.items():
        assert (task.deployment.rows.status, task.completions) == ("Completed", 1), (
            key,
            task.deployment.rows.reason,
        )
    running = sorted(job.rows.id for node in homes.nodes.values() for job in node.executions.values())
    assert running == [service.rows.id for service in homes.services]
    assert {(service.rows.status, service.rows.reason) for service in homes.services} == {("Running", None)}
