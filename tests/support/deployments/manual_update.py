"""A deployment under update whose instances become healthy when the test says so."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

from django.db import transaction
from django.db.models import F
from django.utils import timezone

from deployments.engine.advance import deployment_advance, lock_deployment
from deployments.models import Allocation, Deployment, Update
from deployments.plans.preview import preview_next_step
from deployments.rules import states
from tests.support.deployments import factories
from tests.support.deployments.updates import change_ensemble, make_service_ensemble, run_until_settled
from tests.support.reports import get_due_instance, report_prepared


class UpdatingDeployment:
    """A deployment whose instances are prepared, started and stopped at once, and are up when a test says so."""

    def __init__(self, **services: dict[str, Any]) -> None:
        self.row = factories.submit_ensemble(
            factories.make_node(cpu_centicores=400), factories.make_owner(), make_service_ensemble(**services)
        )
        run_until_settled(self.row)

    def apply(self, canary: int = 0, **services: dict[str, Any]) -> None:
        change_ensemble(self.row, make_service_ensemble(**services), canary=canary)
        self.step()

    def step(self) -> None:
        while deployment_advance(self.row.pk) and self._work():
            pass
        self.row = Deployment.objects.get()

    def _work(self) -> bool:
        done = False
        for instance in Allocation.objects.exclude(status__in=states.ALLOCATION_TERMINAL):
            if instance.desired in states.UNWANTED:
                done = factories.report_ended(instance, "stopped")
            elif instance.desired == "standby" and (claimed := get_due_instance(instance.pk)):
                report_prepared(claimed)
                done = True
            elif instance.execution_id and instance.status == "pending" and not instance.restart_at:
                done = factories.started(instance)
        return done

    def running(self) -> str:
        """Return what runs, each with its version: `web:1 web:2`."""
        rows = Allocation.objects.filter(status="running").values_list("name", "version__number")
        return " ".join(f"{name}:{number}" for name, number in sorted(rows))

    def newest(self, name: str) -> Allocation:
        return Allocation.objects.filter(name=name).exclude(execution_id="").latest("round")

    def up(self, *names: str) -> None:
        Allocation.objects.filter(pk__in=[self.newest(name).pk for name in names]).update(
            up_at=timezone.now()
        )
        self.step()

    def ends(self, name: str, cause: str = "exit_code") -> None:
        factories.report_ended(self.newest(name), cause, int(cause == "exit_code"))
        self.step()

    def later(self, seconds: float) -> None:
        Allocation.objects.update(up_at=F("up_at") - timedelta(seconds=seconds))
        Update.objects.update(changed_at=F("changed_at") - timedelta(seconds=seconds))
        self.step()

    def wish(self, what: Callable[..., None]) -> None:
        with transaction.atomic():
            what(lock_deployment(self.row.pk), actor="", name="alice", now=timezone.now())
        self.step()

    @property
    def state(self) -> str:
        return self.row.updates.latest("pk").state

    def waits_for(self) -> list[str]:
        return preview_next_step(self.row, timezone.now()).waits_for

    def told(self) -> list[str]:
        return list(self.row.events.filter(kind="update").values_list("text", flat=True))
