"""Workers in a crowd move one deployment along: `python -m tests.integration.crowd ROUNDS`.

A process of its own, so that it can run on any database: DATABASE_URL or DMS_HOME say which. It migrates,
and ends with 0 when no worker was ever refused by the database and rows and ledger agreed each time.
"""

import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import django

from tests.integration.fight import run_in_threads

ALLOCATIONS = 6
ADVANCERS = 3


def crowd(works: Sequence[Callable[[], Any]], deployment: str) -> None:
    """Do the works, and advance the deployment all the while."""
    from deployments.engine.advance import deployment_advance

    run_in_threads([*works, *[partial(deployment_advance, deployment)] * ADVANCERS])
    deployment_advance(deployment)


def shown(deployment: str) -> set[str]:
    """Return the statuses of the allocations."""
    from deployments.models import Deployment

    return set(Deployment.objects.get(pk=deployment).allocations.values_list("status", flat=True))


def shut_down_and_advance(deployment: str) -> None:
    """Ask for the shutdown, as the behavior does."""
    from deployments.engine.advance import deployment_advance
    from deployments.models import Deployment

    Deployment.objects.filter(pk=deployment).update(desired="stop")
    deployment_advance(deployment)


def take_over_together(node: Any, owner: Any, service: dict[str, Any]) -> None:
    """Let two successors stop their predecessors at once. The older one is a predecessor of the newer one."""
    from django.utils import timezone

    from deployments.engine.advance import deployment_advance
    from deployments.models import Allocation, Deployment
    from tests.support.deployments import factories

    keys: list[str] = []
    for _ in range(3):
        made = factories.submit_ensemble(node, owner, factories.make_ensemble({"one": service}))
        Deployment.objects.filter(pk=made.pk).update(predecessors=keys)
        deployment_advance(made.pk)
        keys.append(made.pk)
    Allocation.objects.filter(deployment__in=keys[1:]).update(prepared_at=timezone.now())
    run_in_threads([partial(deployment_advance, key) for key in keys[1:]])
    assert (
        list(Deployment.objects.filter(pk__in=keys, desired="run").values_list("pk", flat=True)) == keys[2:]
    )
    for key in reversed(keys):
        shut_down_and_advance(key)
        factories.report_ended(Allocation.objects.get(deployment=key), "stopped", None)
        assert deployment_advance(key) == "Completed"


def main(rounds: int) -> None:
    """Start, stop while starting, and end, each in a crowd."""
    from deployments.engine.advance import deployment_advance
    from deployments.models import Deployment
    from dmsweb.database.schema import migrate_if_needed
    from node.models import Reservation
    from node.outside import OUTSIDE
    from tests.support.deployments import factories

    migrate_if_needed(lambda text: None)
    OUTSIDE.probe = None  # what others use of this machine is no part of this
    sys.setswitchinterval(1e-5)
    node, owner = factories.make_node(), factories.make_owner()
    small = {"cpu": {"cores": 0.1}, "ram": {"size": "64MiB"}, "disk": {"size": "64MiB"}}
    one = factories.make_allocation("service", resources=small)
    for number in range(rounds):
        take_over_together(node, owner, one)
        tree = factories.make_ensemble({f"a{index}": one for index in range(ALLOCATIONS)})
        deployment = factories.submit_ensemble(node, owner, tree).pk
        deployment_advance(deployment)
        rows = list(Deployment.objects.get(pk=deployment).allocations.all())
        starts = [partial(factories.started, row) for row in rows]
        if number % 2:
            crowd([*starts, partial(shut_down_and_advance, deployment)], deployment)
        else:
            crowd(starts, deployment)
            assert Deployment.objects.get(pk=deployment).status == "Running"
            assert shown(deployment) == {"running"}
            shut_down_and_advance(deployment)
        crowd([partial(factories.report_ended, row, "stopped", None) for row in rows], deployment)
        assert Deployment.objects.get(pk=deployment).status == "Completed"
        assert shown(deployment) == {"terminated"}
        assert not Reservation.objects.filter(deployment_id=deployment).exists()


if __name__ == "__main__":
    django.setup()
    main(int(sys.argv[1]))
