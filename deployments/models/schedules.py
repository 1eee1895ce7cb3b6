"""Schedules and their runs."""

import secrets
from typing import TypeAlias

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity
from capabilities.statement_columns import StatedReason
from deployments.ensemble.model import IfMissed, IfRunning, Timing
from deployments.models.deployment import SCHEDULE_SERIES_PREFIX
from deployments.rules.consent import Machines
from deployments.rules.states import RunState, build_enum_choices


def schedule_id() -> str:
    """Return the id of a new schedule."""
    return secrets.token_hex(8)


class Schedule(Recorded):
    """An ensemble that is deployed at set times, or the running hours of one deployment (`service`).

    A schedule can be paused. `next_at` advances in the same transaction that stores the due runs, so that no run is
    lost or stored twice.
    """

    not_recorded = ("next_at", "reckoned_at", "source", "ensemble", "one_off", "name_owners", "overrides")

    id = models.CharField(
        "ID",
        primary_key=True,
        max_length=16,
        default=schedule_id,
        editable=False,
        help_text="The random ID of the schedule.",
    )
    owner = models.ForeignKey(
        Identity,
        on_delete=models.PROTECT,
        related_name="schedules",
        help_text="The person who created the schedule and owns the runs.",
    )
    team = models.ForeignKey(
        "capabilities.Team",
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="schedules",
        help_text="The team with which the schedule and the runs are shared.",
    )
    name = models.CharField(max_length=200, help_text="The name of the schedule, which each run gets, too.")
    service = models.OneToOneField(
        "deployments.Deployment",
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="hours",
        help_text="The deployment whose running hours the schedule defines. Empty if each run is a new deployment.",
    )
    when = models.CharField(
        "times",
        max_length=200,
        help_text="A cron expression or an interval; for a service, the running hours.",
    )
    time_zone = models.CharField(
        max_length=64, default="UTC", help_text="The IANA time zone in which the times are read."
    )
    if_running = models.CharField(
        max_length=8,
        choices=build_enum_choices(IfRunning),
        default=IfRunning.SKIP.value,
        help_text="The policy for a run that is due while the previous run has not ended.",
    )
    if_missed = models.CharField(
        max_length=8,
        choices=build_enum_choices(IfMissed),
        default=IfMissed.ONCE.value,
        help_text="The policy for runs that were due while the site was down.",
    )
    paused = models.BooleanField(
        default=False, help_text="Whether the schedule is paused, and so starts no runs."
    )
    next_at = models.DateTimeField(
        "next run at", db_index=True, help_text="The earliest due time for which no run has been created yet."
    )
    reckoned_at = models.DateTimeField(
        "next run computed at",
        help_text="When the next run was computed. A time in the future reveals that the clock was set back.",
    )
    machines = models.CharField(
        "allowed machines",
        max_length=8,
        default="any",
        choices=build_enum_choices(Machines),
        help_text=(
            "Whose machines the runs may use: any site's (any), this site's and accepted sites' (accepted), "
            "or only this site's (own)."
        ),
    )
    deadline_s = models.FloatField(
        "start deadline",
        null=True,
        blank=True,
        help_text="After how many seconds without progress the start of a run fails.",
    )
    queue_s = models.FloatField(
        "queue time",
        null=True,
        blank=True,
        help_text="The time in seconds for which a run may wait in the queue for free capacity.",
    )
    agreed_limit = models.CharField(
        "price limit at approval",
        max_length=60,
        blank=True,
        help_text="The price limit that the owner had when approving a higher price.",
    )
    agreed_price = models.JSONField(
        "approved price",
        default=list,
        blank=True,
        help_text="The price per hour that the owner approved for the runs.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the schedule was created."
    )
    name_owners = models.JSONField(
        "owners of referenced names",
        null=True,
        blank=True,
        editable=False,
        help_text=(
            "For each secret, dataset and disk image that the ensemble names: the owner to whom the name "
            "was resolved."
        ),
    )
    overrides = models.JSONField(
        "overridden settings",
        null=True,
        blank=True,
        editable=False,
        help_text=(
            "The file's original values of the settings that command options have overridden. Empty for "
            "rows from before release 0.6."
        ),
    )
    # Long columns are the last ones: SQLite reads a row up to the last column that a query asks for.
    one_off = models.JSONField(
        "one-off command",
        default=dict,
        blank=True,
        help_text="For a schedule that runs one command in a copy of a service: the service and the command.",
    )
    source = models.TextField(blank=True, help_text="The YAML file as submitted.")
    ensemble = models.JSONField(
        default=dict, blank=True, help_text="The parsed ensemble (format V1) that each run deploys."
    )

    class Meta:
        ordering = ["name", "id"]
        constraints = [
            models.UniqueConstraint(
                fields=["owner", "name"], condition=models.Q(service=None), name="schedule_name_once"
            )
        ]

    def __str__(self) -> str:
        return self.name

    @property
    def resting(self) -> bool:
        """Whether these hours have stopped their service, and will start it again."""
        return self.service is not None and self.service.off_hours_at is not None

    @property
    def series(self) -> str:
        """The value of `Deployment.series` in its runs."""
        return f"{SCHEDULE_SERIES_PREFIX}{self.pk}"

    @property
    def timing(self) -> Timing:
        """The schedule's times, in the form that an ensemble uses."""
        if self.service_id:
            return Timing(hours=self.when, time_zone=self.time_zone)
        return Timing(self.when, "", self.time_zone, IfRunning(self.if_running), IfMissed(self.if_missed))


class ScheduleRun(StatedReason):
    """The result of one due time.

    waiting -> started | skipped | refused, or missed at once. It is `started` in the transaction that stores its
    deployment. A refused start of a service is tried again while its hours last.
    """

    State: TypeAlias = RunState  # noqa: UP040 - code uses its members

    schedule = models.ForeignKey(
        Schedule,
        on_delete=models.CASCADE,
        related_name="runs",
        help_text="The schedule to which the run belongs.",
    )
    due_at = models.DateTimeField(help_text="When the run was due.")
    asked_by = models.CharField(
        "requested by",
        max_length=200,
        blank=True,
        help_text='The person who chose "Run now". Empty for a run at a scheduled time.',
    )
    state = models.CharField(
        max_length=8,
        choices=build_enum_choices(RunState),
        default=RunState.WAITING.value,
        help_text="Whether the run is waiting or has started, or was skipped, missed or refused.",
    )
    reason = models.TextField(
        blank=True, help_text="Why the run is waiting, or why no deployment was started."
    )
    not_before = models.DateTimeField(
        null=True, blank=True, help_text="The earliest time at which a waiting run is tried again."
    )
    deployment = models.ForeignKey(
        "deployments.Deployment",
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="+",
        help_text="The deployment that the run started. Empty if there is none, or after the deployment was deleted.",
    )

    class Meta:
        ordering = ["-id"]
        constraints = [
            models.UniqueConstraint(fields=["schedule", "due_at", "asked_by"], name="schedule_run_once")
        ]
        indexes = [
            models.Index(fields=["schedule"], condition=models.Q(state="waiting"), name="schedule_run_waits")
        ]

    def __str__(self) -> str:
        return f"run of {self.due_at:%Y-%m-%d %H:%M:%S} UTC"
