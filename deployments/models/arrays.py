"""Arrays and their tasks. A task gets a deployment only when it is submitted to the queue."""

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity
from capabilities.statement_columns import StatedReason
from deployments.arrays.statements import ArrayStoringTasks
from deployments.models.deployment import ARRAY_SERIES_PREFIX, Deployment
from deployments.rules.consent import Machines
from deployments.rules.states import ArrayState, TaskState, build_enum_choices
from node.models import Node


class Array(StatedReason, Recorded):
    """A job array: one ensemble that runs as a separate task for each index.

    running -> completed | failed | cancelled, when no task is left and all its deployments have ended.
    failed | cancelled -> running, when somebody runs the rest again. Every change locks this row first.
    """

    not_recorded = (
        "reason_code",
        "reason_fields",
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

    id = models.CharField("ID", primary_key=True, max_length=32, help_text="The random ID of the array.")
    owner = models.ForeignKey(
        Identity,
        on_delete=models.PROTECT,
        related_name="arrays",
        help_text="The person who submitted the array.",
    )
    team = models.ForeignKey(
        "capabilities.Team",
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="arrays",
        help_text="The team with which the array and the array's tasks are shared.",
    )
    orchestrator = models.ForeignKey(
        Node,
        on_delete=models.PROTECT,
        related_name="+",
        help_text="The node of this site that submits and tracks the tasks.",
    )
    name = models.CharField(max_length=200, help_text="The name of the array that people see.")
    state = models.CharField(
        max_length=9,
        choices=build_enum_choices(ArrayState),
        default=ArrayState.RUNNING.value,
        help_text="Whether the array is still running, or how the array ended.",
    )
    reason = models.TextField(
        blank=True, help_text="Why no further task can start now, or why the array was given up."
    )
    stopping = models.BooleanField(
        "cancellation requested", default=False, help_text="Whether somebody has cancelled the array."
    )
    at_once = models.PositiveIntegerField(
        "parallel tasks",
        default=0,
        help_text="The largest number of tasks that may run at the same time. 0: no limit.",
    )
    retries = models.PositiveIntegerField(default=0, help_text="How often a failed task is run again.")
    retry_pause_s = models.FloatField(
        "retry delay",
        default=0.0,
        help_text="The delay before the first retry of a task, in seconds. The delay doubles with each retry.",
    )
    deadline_s = models.FloatField(
        "start deadline",
        null=True,
        blank=True,
        help_text="After how many seconds without progress the start of a task fails.",
    )
    machines = models.CharField(
        "allowed machines",
        max_length=8,
        default="any",
        choices=build_enum_choices(Machines),
        help_text=(
            "Whose machines the tasks may use: any site's (any), this site's and accepted sites' "
            "(accepted), or only this site's (own)."
        ),
    )
    agreed = models.BooleanField(
        "price approved",
        default=False,
        help_text="Whether the owner has agreed to a price above their own price limit.",
    )
    total = models.PositiveIntegerField("total tasks", help_text="The number of tasks in the array.")
    running = models.PositiveIntegerField(
        "running tasks", default=0, help_text="The number of tasks that are running."
    )
    done = models.PositiveIntegerField(
        "completed tasks", default=0, help_text="The number of tasks that have succeeded."
    )
    failed = models.PositiveIntegerField(
        "failed tasks", default=0, help_text="The number of tasks that have failed and have no retries left."
    )
    cancelled = models.PositiveIntegerField(
        "cancelled tasks", default=0, help_text="The number of tasks that were cancelled."
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the array was submitted."
    )
    started_at = models.DateTimeField(
        null=True, blank=True, help_text="When the first task was placed on a machine."
    )
    next_at = models.DateTimeField(
        "next submission at",
        null=True,
        blank=True,
        help_text="The earliest time at which the next task is submitted.",
    )
    held_at = models.DateTimeField(
        "blocked since",
        null=True,
        blank=True,
        help_text="Since when no task has been able to start. Empty while tasks can start.",
    )
    watched_at = models.DateTimeField(
        "last watched at",
        null=True,
        blank=True,
        help_text="When the owner last watched the array's progress.",
    )
    ended_at = models.DateTimeField(null=True, blank=True, help_text="When the array ended.")
    awaits = models.BooleanField(
        "waits for other work",
        null=True,
        blank=True,
        editable=False,
        help_text="Whether the array waits for another deployment or array to end before any task is submitted.",
    )
    grid = models.JSONField(
        "parameters",
        default=list,
        blank=True,
        help_text="The names of the variables that differ between tasks, each with the list of values.",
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
    # Long columns are the last ones: SQLite reads a row up to the last column that a query asks for.
    ensemble = models.JSONField(
        help_text="The parsed ensemble (format V1) that every task runs, without the task's variables."
    )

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
    def is_storing_tasks(self) -> bool:
        """Whether it does not have all its tasks yet. `held_at` is then the time of the last batch."""
        return self.reason_code == ArrayStoringTasks.code

    @property
    def ended(self) -> bool:
        """Whether no task runs or waits."""
        return self.state != ArrayState.RUNNING


class ArrayTask(StatedReason):
    """One index of an array. Each attempt is a deployment, and the latest one determines the state.

    waiting -> queued -> running -> done | failed | cancelled. A retry returns the task to waiting.
    """

    array = models.ForeignKey(
        Array,
        on_delete=models.CASCADE,
        related_name="tasks",
        db_index=False,
        help_text="The array to which the task belongs.",
    )
    index = models.PositiveIntegerField(
        help_text="The position of the task in the array, which selects the task's variables."
    )
    state = models.CharField(
        max_length=9,
        choices=build_enum_choices(TaskState),
        default=TaskState.WAITING.value,
        help_text="Whether the task is waiting, queued or running, or how the task ended.",
    )
    deployment = models.OneToOneField(
        Deployment,
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="+",
        help_text="The deployment of the task's latest try, which has the log and the results.",
    )
    tries = models.PositiveIntegerField(default=0, help_text="How often the task has been submitted.")
    failures = models.PositiveIntegerField(
        default=0, help_text="The number of failed tries, which count against the array's retries."
    )
    losses = models.PositiveIntegerField(
        default=0, help_text="The number of tries that ended because the machine was lost."
    )
    next_at = models.DateTimeField(
        "next try at", null=True, blank=True, help_text="When the delay before the next retry ends."
    )
    exit_code = models.IntegerField(
        null=True, blank=True, help_text="The exit code of the task's latest try."
    )
    ended_at = models.DateTimeField(null=True, blank=True, help_text="When the task ended.")
    reason = models.TextField(blank=True, help_text="Why the task's latest try did not succeed.")
    line = models.TextField(
        "input line",
        blank=True,
        help_text="For an array made from the lines of a file: the line that this task processes.",
    )

    class Meta:
        constraints = [models.UniqueConstraint(fields=["array", "index"], name="array_index_once")]
        # For the next tasks that wait, the counts, and lists of one state.
        indexes = [models.Index(fields=["array", "state", "index"], name="array_task_in_state")]

    def __str__(self) -> str:
        return f"task {self.index} of {self.array_id[:8]}"
