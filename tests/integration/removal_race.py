"""A node is removed while the engine stops its deployment: `python -m tests.integration.removal_race`.

It needs PostgreSQL, which DATABASE_URL names. The program ends with 0 when neither has been ended for a deadlock.
"""

import os
import threading

import django
from django.db import transaction
from django.utils import timezone

from deployments.statements.requests import StopRequested
from tests.integration.fight import run_in_threads
from tests.integration.release_race import somebody_waits
from tests.support.services import wait_for


def main():
    from capabilities.services import ensure_user_identity
    from deployments.engine.advance import deployment_advance, lock_deployment
    from deployments.machines.loss import handle_node_heartbeat
    from deployments.services.stop import request_deployment_stop
    from dmsweb.accounts.services import create_user
    from dmsweb.database.schema import migrate_if_needed
    from node.outside import OUTSIDE
    from tests.support.deployments import factories
    from tests.support.deployments.node_removal import mark_lost, remove_node, start_on_node

    migrate_if_needed(lambda text: None)
    OUTSIDE.probe = None
    host, worker = factories.make_node(), factories.make_node()
    os.environ["DMS_NODE_ID"] = str(host.pk)
    admin = ensure_user_identity(create_user("root", admin=True))
    handle_node_heartbeat(worker, timezone.now(), starting=True)
    deployment = start_on_node(worker, host)
    mark_lost(worker)
    # From its second allocation on, a removal always finds the deployment stopping.
    request_deployment_stop(deployment, StopRequested("alice"))
    locked = threading.Event()

    def run_engine_step():
        with transaction.atomic():
            lock_deployment(deployment.pk)
            locked.set()
            wait_for(somebody_waits, what="the removal")
            deployment_advance(deployment.pk)

    def remove_worker():
        assert locked.wait(30)
        remove_node(host, admin, Node=worker.name, Force=True)

    run_in_threads([run_engine_step, remove_worker])
    worker.refresh_from_db()
    assert worker.removed_at is not None


if __name__ == "__main__":
    django.setup()
    main()
