"""Arrays and their tasks. A task gets a deployment only when it is submitted to the queue."""

from __future__ import annotations

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity
from deployments.models.deployment import ARRAY_SERIES_PREFIX, Deployment
from deployments.rules.states import ArrayState, TaskState, build_enum_choices
from node.models import Node


class Array(Recorded):
    """An ensemble of tasks that runs once for each of its indices.

    running -> completed | failed | cancelled, when no task is left and all its deployments have ended.
    failed | cancelled -> running, when somebody runs the rest again. Every change locks this row first.
    """

    not_recorded = (
        "name_owners",
        "ensemble",
        "running",
        "done",
        "failed",
        "cancelled",
        "next_at",
        "held_at",
        "watched_at",
    )

    id = models.CharField(primary_key=True, max_length=32)
    owner = models.ForeignKey(Identity, on_delete=models.PROTECT, related_name="arrays")
    team = models.ForeignKey(
        "capabilities.Team", null=True, blank=True, on_delete=models.SET_NULL, related_name="arrays"
    )
    orchestrator = models.ForeignKey(Node, on_delete=models.PROTECT, related_name="+")
    name = models.CharField(max_length=200)
    state = models.CharField(
        max_length=9, choices=build_enum_choices(ArrayState), default=ArrayState.RUNNING.value
    )
    reason = models.TextField(blank=True, help_text="Why no further task starts now, or why it was given up.")
    stopping = models.BooleanField(default=False, help_text="Somebody has cancelled it.")
    at_once = models.PositiveIntegerField(default=0, help_text="The most tasks that run at once; 0: any.")
    retries = models.PositiveIntegerField(default=0, help_text="How often a failed task runs again.")
    retry_pause_s = models.FloatField(default=0.0, help_text="Before the first retry; it doubles each time.")
    deadline_s = models.FloatField(null=True, blank=True, help_text="Each task has to run within this time.")
    machines = models.CharField(max_length=8, default="any", help_text="Whose machines its tasks may use.")
    agreed = models.BooleanField(default=False, help_text="It may cost more than its owner's limit.")
    total = models.PositiveIntegerField()
    running = models.PositiveIntegerField(default=0)
    done = models.PositiveIntegerField(default=0)
    failed = models.PositiveIntegerField(default=0)
    cancelled = models.PositiveIntegerField(default=0)
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    started_at = models.DateTimeField(null=True, blank=True, help_text="When a task first got a machine.")
    next_at = models.DateTimeField(null=True, blank=True, help_text="No task is submitted before then.")
    held_at = models.DateTimeField(null=True, blank=True, help_text="Since then no task could start.")
    watched_at = models.DateTimeField(null=True, blank=True, help_text="When its owner last watched it.")
    ended_at = models.DateTimeField(null=True, blank=True)
    awaits = models.BooleanField(
        null=True, blank=True, editable=False, help_text="It waits for other work, and asks for no place yet."
    )
    grid = models.JSONField(
        default=list, blank=True, help_text="The names of its variables, each with its values."
    )
    name_owners = models.JSONField(
        null=True, blank=True, editable=False, help_text="Whose secrets, datasets and disk images it names."
    )
    # Long columns are the last ones: SQLite reads a row up to the last column that a query asks for.
    ensemble = models.JSONField(help_text="The parsed ensemble (V1) of every task, without its variables.")

    class Meta:
        ordering = ["-created_at"]
        indexes = [
            models.Index(fields=["owner", "-created_at"], name="array_listed"),
            # For the sweep over the running ones.
            models.Index(fields=["state", "-created_at"], name="array_in_state"),
        ]

    def __str__(self) -> str:
        return f"{self.name} {self.id[:8]}"

    @property
    def series(self) -> str:
        """The value of `Deployment.series` for its tasks."""
        return f"{ARRAY_SERIES_PREFIX}{self.id}"

    @property
    def waiting(self) -> int:
        """The number of tasks that have no machine yet."""
        return self.total - self.running - self.done - self.failed - self.cancelled

    @property
    def ended(self) -> bool:
        """Whether no task runs or waits."""
        return self.state != ArrayState.RUNNING


class ArrayTask(models.Model):
    """One index of an array. Each attempt is a deployment, and the latest one determines the state.

    waiting -> queued -> running -> done | failed | cancelled. A retry returns the task to waiting.
    """

    array = models.ForeignKey(Array, on_delete=models.CASCADE, related_name="tasks", db_index=False)
    index = models.PositiveIntegerField()
    state = models.CharField(
        max_length=9, choices=build_enum_choices(TaskState), default=TaskState.WAITING.value
    )
    deployment = models.OneToOneField(
        Deployment,
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="+",
        help_text="Its last try, which has its log and its results.",
    )
    tries = models.PositiveIntegerField(default=0)
    failures = models.PositiveIntegerField(default=0, help_text="Tries that count against the retries.")
    losses = models.PositiveIntegerField(default=0, help_text="Tries whose machine was lost.")
    next_at = models.DateTimeField(null=True, blank=True, help_text="The end of its pause before a retry.")
    exit_code = models.IntegerField(null=True, blank=True)
    ended_at = models.DateTimeField(null=True, blank=True)
    reason = models.TextField(blank=True, help_text="Why its last try did not complete.")
    line = models.TextField(blank=True, help_text="Its line of the file, if the array has lines.")

    class Meta:
        constraints = [models.UniqueConstraint(fields=["array", "index"], name="array_index_once")]
        # For the next tasks that wait, the counts, and lists of one state.
        indexes = [models.Index(fields=["array", "state", "index"], name="array_task_in_state")]

    def __str__(self) -> str:
        return f"task {self.index} of {self.array_id[:8]}"
