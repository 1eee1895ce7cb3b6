"""A release and then a commit, while another holds the ledger: `python -m tests.integration.release_race`.

It needs PostgreSQL, which DATABASE_URL names. The released line has expired, so the other commit deletes it, too.
The program ends with 0 when neither has been ended for a deadlock.
"""

import threading
from collections.abc import Callable
from datetime import timedelta

import django
from django.db import connection, transaction
from django.utils import timezone

from tests.integration.fight import run_in_threads
from tests.support.services import wait_for


def somebody_waits() -> bool:
    with connection.cursor() as cursor:
        cursor.execute(
            "select 1 from pg_locks where not granted and pg_backend_pid() = any(pg_blocking_pids(pid))"
        )
        return cursor.fetchone() is not None


def main() -> None:
    """Let a provider take a part, and then an orchestrator take a step, each against the holder of the ledger."""
    from deployments.engine.advance import deployment_advance
    from deployments.models import Allocation
    from dmsweb.database.schema import migrate_if_needed
    from node.machines.rules.resources import Resources
    from node.machines.services import ledger
    from node.models import Reservation
    from node.outside import OUTSIDE
    from tests.support.deployments import factories
    from tests.support.deployments.fake_orchestrator import FakeOrchestrator
    from tests.support.deployments.updates import make_service, make_service_ensemble

    migrate_if_needed(lambda text: None)
    OUTSIDE.probe = None
    node = factories.make_node()

    def against_a_commit(name: str, work: Callable[[], object]) -> None:
        Reservation.objects.update(expires_at=timezone.now())
        held = threading.Event()

        def commit() -> None:
            with transaction.atomic():
                ledger.lock_ledger(node)
                held.set()
                wait_for(somebody_waits, what="the other transaction")
                items, until = [ledger.LedgerItem(name, Resources(1))], timezone.now() + timedelta(hours=1)
                ledger.commit(node, deployment_id=name, owner=node.identity, items=items, expires_at=until)

        run_in_threads([commit, lambda: held.wait(30) and work()])

    site = FakeOrchestrator(
        factories.make_owner("orchestrator"), node, make_service_ensemble(web=make_service())
    )
    site.hold("web")
    site.bid(2, "web")
    site.wishes.clear()
    against_a_commit("first", site.wish("hold", "web", number=2).send)
    assert site.row("web", 2).status == "pending"

    row = factories.submit_ensemble(
        node, factories.make_owner(), make_service_ensemble(a=make_service(), b=make_service())
    )
    deployment_advance(row.pk)
    # One instance of the round has not been committed, so the engine discards the round and begins another.
    row.instances.update(desired="hold", execution_id="")
    row.instances.filter(name="a").update(status="failed")
    type(row).objects.filter(pk=row.pk).update(status="Committing")
    against_a_commit("second", lambda: deployment_advance(row.pk))
    assert set(Allocation.objects.filter(deployment=row).values_list("round", flat=True)) == {2}


if __name__ == "__main__":
    django.setup()
    main()
