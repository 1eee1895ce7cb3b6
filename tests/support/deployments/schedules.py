"""Schedules on a site whose clock the test moves."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

from django.utils import timezone

from deployments.models import Deployment, Schedule, ScheduleRun
from deployments.rules.states import UNFINISHED
from deployments.schedules.clock import advance_schedule
from tests.support.deployments import factories
from tests.support.deployments.scene import Scene, make_service

# A Friday, two days before summer time begins in Europe.
BEGIN = datetime(2027, 3, 26, 12, 0, 30, tzinfo=UTC)


def make_nightly_ensemble(image: str = "job:1", **root: Any) -> dict[str, Any]:
    """Return an ensemble of one task."""
    return factories.make_ensemble(
        {"job": make_service(image) | {"type": "task"}}, metadata={"name": "nightly"}, **root
    )


@dataclass
class ScheduleClock:
    scene: Scene
    traveller: Any

    def set(self, when: str = "0 * * * *", tree: dict[str, Any] | None = None, **more: Any) -> dict[str, Any]:
        return self.scene.ask("schedule/set", Ensemble=tree or make_nightly_ensemble(), When=when, **more)

    def at(self, moment: datetime | timedelta, *, work: bool = True) -> None:
        """Move the clock, take the step of every schedule, and with `work` let the deployments do theirs."""
        self.traveller.move_to(timezone.now() + moment if isinstance(moment, timedelta) else moment)
        for key in Schedule.objects.values_list("pk", flat=True):
            advance_schedule(key, timezone.now())
        if work:
            self.work()

    def work(self) -> None:
        for self.scene.key in Deployment.objects.filter(status__in=UNFINISHED).values_list("pk", flat=True):
            self.scene.work()

    def runs(self, pattern: str = "%H:%M") -> list[tuple[str, str]]:
        """Return the due time in UTC and the stored state of each run, the oldest first."""
        return [(format(row.due_at, pattern), row.state) for row in ScheduleRun.objects.order_by("pk")]

    def shown(self, name: str = "nightly") -> dict[str, Any]:
        return self.scene.ask("info/schedule", ID=name)
