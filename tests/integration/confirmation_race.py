"""Two lost nodes of a stopped deployment return together: `python -m tests.integration.confirmation_race`.

It needs PostgreSQL, which DATABASE_URL names. The program ends with 0 when the deployment's end is confirmed.
"""

import threading

import django
from django.db import transaction

from tests.integration.fight import run_in_threads
from tests.integration.release_race import somebody_waits
from tests.support.services import wait_for


def main():
    from deployments.engine.advance import deployment_advance
    from deployments.models import Deployment
    from deployments.rules.failures import Cause
    from deployments.rules.outcomes import Outcome
    from deployments.rules.states import COMPLETED
    from deployments.services.unconfirmed_ends import confirm_ends_on_node
    from dmsweb.database.schema import migrate_if_needed
    from node.outside import OUTSIDE
    from tests.support.deployments import factories

    migrate_if_needed(lambda text: None)
    OUTSIDE.probe = None
    nodes = {"first": factories.make_node(), "second": factories.make_node()}
    ensemble = factories.make_ensemble(
        {name: factories.make_allocation("service") for name in nodes},
        nodes={name: {"allocations": [name], "peer": node.peer_id} for name, node in nodes.items()},
    )
    deployment = factories.submit_ensemble(nodes["first"], factories.make_owner(), ensemble)
    deployment_advance(deployment.pk)
    assert deployment.instances.update(reason=Cause.UNCONFIRMED) == 2
    Deployment.objects.update(status=COMPLETED, outcome=Outcome.UNCONFIRMED)
    first_has_written, second_has_committed = threading.Event(), threading.Event()

    def confirm_first():
        with transaction.atomic():
            confirm_ends_on_node(nodes["first"])
            first_has_written.set()
            wait_for(lambda: second_has_committed.is_set() or somebody_waits(), what="the second node")

    def confirm_second():
        assert first_has_written.wait(30)
        confirm_ends_on_node(nodes["second"])
        second_has_committed.set()

    run_in_threads([confirm_first, confirm_second])
    deployment.refresh_from_db()
    assert deployment.outcome == Outcome.CANCELLED, deployment.outcome


if __name__ == "__main__":
    django.setup()
    main()
