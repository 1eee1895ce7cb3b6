"""The models of deployments and their timelines."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any, TypeAlias

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity
from capabilities.rules.statements import Statement
from capabilities.statement_columns import StatedEvent, StatedReason, load_reason
from deployments.models.allocation import (
    Allocation,
)
from deployments.models.version import Update, Version
from deployments.rules import states
from deployments.rules.limit_hints import Series
from deployments.rules.outcomes import Outcome
from deployments.rules.sharing import Level
from deployments.rules.states import Desired
from node.logger.rules.spans import carried
from node.logger.rules.traceparent import TRACEPARENT_LENGTH
from node.models import Node
from node.pages.rules.states import derive_display_state
from node.volume.person_keys import KEY_LENGTH

# Large columns that deployment lists do not show, and therefore defer.
LIST_DEFERRED_FIELDS = ("reasons",)
# Columns to defer when a list of related rows joins the deployment.
RELATED_DEFERRED_FIELDS = (*LIST_DEFERRED_FIELDS, "demand")
# Always lock multiple deployments in this order, to avoid deadlocks. A successor sorts before its predecessors.
LOCK_ORDER = ("-created_at", "pk")
# Prefixes of `Deployment.series` for the tasks of an array and the runs of a schedule.
ARRAY_SERIES_PREFIX, SCHEDULE_SERIES_PREFIX = "array:", "schedule:"
# Inside an OR, SQLite uses the index for a comparison, and reads all rows for IS NOT NULL.
ASLEEP = models.Q(asleep_at__gt=datetime.fromtimestamp(0, UTC))
OFF_HOURS = models.Q(off_hours_at__gt=datetime.fromtimestamp(0, UTC))
# A paused deployment has not ended, but has the status of a stopped one, which existing clients understand.
PAUSED = ASLEEP | OFF_HOURS
# Deployments that still need their data. This includes evicted ones, which stay unfinished.
EXPECTED_TO_RUN = models.Q(status__in=states.UNFINISHED) | PAUSED
# Excludes a service outside its running hours, because a newer deployment may take over its name.
HOLDS_NAME = models.Q(status__in=states.UNFINISHED) | ASLEEP
# Deployments that nobody has asked to stop.
IN_SERVICE = models.Q(status__in=states.UNFINISHED, desired=Desired.RUN) | ASLEEP


class Deployment(StatedReason, Recorded):
    """A submitted ensemble. Its id, name, owner and timeline stay the same across updates.

    `version` and `desired` hold the desired state. The engine derives `status` (docs/development/engine.md).
    """

    not_recorded = (
        "trace",
        "version",
        "update",
        "demand",
        "reasons",
        "reason_code",
        "reason_fields",
        "failure_code",
        "failure_fields",
        "updated_at",
        "unreconciled",
        "has_subnet",
        "waits_for_machine",
        "on_demand",
        "used_at",
        "off_hours_at",
        "copies",
        "name_owners",
        "first_checkpoints",
    )

    Status: TypeAlias = states.Status

    id = models.CharField(primary_key=True, max_length=64, help_text="Hex SHA-256 of peer id and a UUID.")
    owner = models.ForeignKey(Identity, on_delete=models.PROTECT, related_name="deployments")
    team = models.ForeignKey(
        "capabilities.Team",
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="deployments",
        help_text="Whose members see it, and act on it as their role there says.",
    )
    team_level = models.CharField(
        max_length=6,
        default=Level.MANAGE,
        choices=[(level.value, level.words) for level in Level],
        help_text="The most that members of the team may do.",
    )
    with_people = models.BooleanField(
        default=False, editable=False, help_text="There are people with whom it is shared."
    )
    machines = models.CharField(
        max_length=8,
        default="any",
        db_default="any",
        choices=[(choice, choice) for choice in ("any", "accepted", "own")],
        help_text="Whose machines it may use: those of any site, of sites that its owner accepts, or this site's own.",
    )
    orchestrator = models.ForeignKey(Node, on_delete=models.PROTECT, related_name="orchestrated")
    site = models.CharField(
        max_length=160,
        blank=True,
        editable=False,
        help_text="DID of the site that orchestrates it, of which this site has a part as a job; empty: this one.",
    )
    person = models.CharField(
        max_length=KEY_LENGTH,
        blank=True,
        editable=False,
        help_text="For a job, the key of the person at that site; empty if the site runs a release that tells none.",
    )
    name = models.CharField(
        max_length=200, help_text="The name that people see; from metadata.name or the allocations."
    )
    status = models.CharField(
        max_length=12, choices=states.build_enum_choices(Status), default=Status.PREPARING.value
    )
    outcome = models.CharField(
        max_length=11,
        blank=True,
        choices=[(choice.value, choice.value) for choice in Outcome],
        help_text="How it has ended; empty while it has not. `unconfirmed`: who runs a part could not be told yet.",
    )
    reason = models.TextField(blank=True, help_text="Why it failed or is where it is.")
    series = models.CharField(
        max_length=64,
        blank=True,
        default="",
        db_default="",
        editable=False,
        help_text="The array or schedule of which it is one run, such as `array:ID`. Lists leave runs out.",
    )
    first_checkpoints = models.JSONField(
        null=True,
        blank=True,
        editable=False,
        help_text="For an array's task whose last machine was lost: the digest of each allocation's last results.",
    )
    only_tasks = models.BooleanField(default=False)
    version = models.ForeignKey(
        Version,
        on_delete=models.DO_NOTHING,  # only deleted together with the deployment
        related_name="+",
        editable=False,
        help_text="The version that is wanted.",
    )
    update = models.ForeignKey(
        Update,
        null=True,
        blank=True,
        on_delete=models.DO_NOTHING,  # only deleted together with the deployment
        related_name="+",
        editable=False,
        help_text="The update that is under way.",
    )
    desired = models.CharField(
        max_length=4,
        default=Desired.RUN.value,
        choices=[(choice.value, choice.value) for choice in (Desired.RUN, Desired.STOP)],
    )
    failure = models.TextField(blank=True, help_text="Why it ends as Failed once everything is stopped.")
    failure_code = models.CharField(  # noqa: DJ001
        max_length=64,
        null=True,
        blank=True,
        editable=False,
        help_text="Identifies the failure, for programs.",
    )
    failure_fields = models.JSONField(
        null=True, blank=True, editable=False, help_text="The names and figures in the failure, for programs."
    )
    unreconciled = models.BooleanField(
        default=False, editable=False, help_text="Another site has reported what the engine has not seen yet."
    )
    has_subnet = models.BooleanField(
        default=False,
        editable=False,
        help_text="It has a private network over several members, or asks for one.",
    )
    delete_wanted = models.BooleanField(
        default=False,
        help_text="It is deleted: nobody sees it any more, and a worker takes its rows and files away.",
    )
    attempt = models.PositiveIntegerField(default=0, help_text="Rounds of bid and commit so far.")
    predecessors = models.JSONField(
        default=list,
        blank=True,
        editable=False,
        help_text="Ids of the deployments that it replaces. What they hold counts as its room, until they have ended.",
    )
    deadline_at = models.DateTimeField(help_text="Running must be reached by then.")
    queue_wanted = models.BooleanField(default=False, help_text="Waits when it does not fit now.")
    queue_until = models.DateTimeField(null=True, blank=True, help_text="It waits no longer than that.")
    queued_at = models.DateTimeField(
        null=True, blank=True, editable=False, help_text="Waits in the queue since then."
    )
    # These may be null, so that SQLite adds them without copying the table.
    awaits = models.BooleanField(
        null=True, blank=True, editable=False, help_text="It waits for other work, and asks for no place yet."
    )
    waits_for_machine = models.BooleanField(
        null=True, blank=True, editable=False, help_text="Its machines are offline, or were taken back."
    )
    on_demand = models.BooleanField(
        null=True, blank=True, editable=False, help_text="It sleeps when idle, or has copies by load."
    )
    used_at = models.DateTimeField(
        null=True,
        blank=True,
        editable=False,
        help_text="For one that may sleep: its last use or computation.",
    )
    asleep_at = models.DateTimeField(
        null=True,
        blank=True,
        editable=False,
        help_text="It was stopped then because it was idle, and a use starts it. Null once it has room again.",
    )
    off_hours_at = models.DateTimeField(
        null=True,
        blank=True,
        editable=False,
        help_text="Its hours stopped it then, and start it when they begin again.",
    )
    copies = models.JSONField(
        null=True, blank=True, editable=False, help_text="The wanted copies of services with `autoscale`."
    )
    # The span in which the row was created (`deployments/monitoring/tracing.py`); empty while traces are off.
    trace = models.CharField(max_length=TRACEPARENT_LENGTH, default=carried, blank=True, editable=False)
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    updated_at = models.DateTimeField(default=timezone.now, editable=False)
    running_at = models.DateTimeField(
        null=True,
        blank=True,
        editable=False,
        help_text="When everything had been started for the first time.",
    )
    completed_at = models.DateTimeField(null=True, blank=True, editable=False)
    name_owners = models.JSONField(
        null=True, blank=True, editable=False, help_text="Whose secrets, datasets and disk images it names."
    )
    # Long columns are the last ones: SQLite reads a row up to the last column that a query asks for.
    reasons = models.JSONField(default=list, blank=True, help_text="Each failed check with its numbers.")
    demand = models.JSONField(
        default=dict, blank=True, editable=False, help_text="Its needs: parts, static and dynamic ports."
    )
    metadata = models.JSONField(default=dict, blank=True)

    class Meta:
        ordering = ["-created_at"]
        indexes = [
            # A covering index for one owner's lists. Rows are large, so filtering, counting and sorting should not
            # have to read them.
            models.Index(
                fields=[
                    "owner",
                    "series",
                    "-created_at",
                    "-id",
                    "delete_wanted",
                    "status",
                    "outcome",
                    "queued_at",
                    "name",
                    "updated_at",
                    "only_tasks",
                ],
                name="deployment_listed",
            ),
            # The same for lists of all owners' deployments, and for the runs of one series.
            models.Index(
                fields=[
                    "series",
                    "-created_at",
                    "-id",
                    "delete_wanted",
                    "status",
                    "outcome",
                    "queued_at",
                    "owner",
                    "name",
                ],
                name="deployment_newest",
            ),
            # For the admin's list, which has the runs of all series, too.
            models.Index(fields=["-created_at", "-id", "delete_wanted"], name="deployment_created"),
            # For lists in the order of the last change.
            models.Index(
                fields=["series", "updated_at", "id", "owner", "delete_wanted"], name="deployment_changed"
            ),
            # The few deployments that are being deleted, which every list leaves out.
            models.Index(
                fields=["id", "delete_wanted"],
                condition=models.Q(delete_wanted=True),
                name="deployment_deleted",
            ),
            models.Index(
                fields=["asleep_at"], condition=models.Q(asleep_at__isnull=False), name="deployment_asleep"
            ),
            models.Index(
                fields=["off_hours_at"],
                condition=models.Q(off_hours_at__isnull=False),
                name="deployment_off_hours",
            ),
            # For the queue and the sweeps of a node, which must not read its ended deployments.
            models.Index(fields=["orchestrator", "status"], name="deployment_of_node"),
            # For lists of one status, and for the sweep over unfinished deployments.
            models.Index(
                fields=[
                    "status",
                    "series",
                    "-created_at",
                    "-id",
                    "owner",
                    "delete_wanted",
                    "outcome",
                    "queued_at",
                    "name",
                    "updated_at",
                    "only_tasks",
                ],
                name="deployment_in_status",
            ),
        ]

    def __str__(self) -> str:
        return f"{self.name} {self.id[:8]}"

    @property
    def shown(self) -> str:
        """The state for display: the status, or the outcome where Completed would hide it."""
        waits = bool(self.awaits or self.waits_for_machine)
        return derive_display_state(
            self.status, self.outcome, queued=waits, asleep=self.asleep_at is not None
        )

    @property
    def failure_statement(self) -> Statement | None:
        """Why the deployment ends as Failed, or None if it does not."""
        return load_reason(self.failure_code, self.failure_fields, self.failure)

    @property
    def source(self) -> str:
        """The YAML of the desired version, as it was submitted."""
        return self.version.source

    @property
    def ensemble(self) -> dict[str, Any]:
        """The ensemble document (V1) of the desired version."""
        document: dict[str, Any] = self.version.ensemble
        return document

    @property
    def allocations(self) -> models.QuerySet[Allocation]:
        """The current instance of each allocation. `instances` has the replaced ones, too."""
        return self.instances.filter(current=True)

    @property
    def is_array_task(self) -> bool:
        """Whether the deployment is one attempt at a task of an array."""
        return self.series.startswith(ARRAY_SERIES_PREFIX)

    @property
    def parent_series(self) -> Series:
        """The array or the schedule that started this deployment."""
        array_id = self.series.removeprefix(ARRAY_SERIES_PREFIX) if self.is_array_task else ""
        return Series(array_id, self.parent_schedule_id)

    @property
    def parent_schedule_id(self) -> str:
        """The id of the schedule that started this deployment, or an empty string."""
        return (
            self.series.removeprefix(SCHEDULE_SERIES_PREFIX)
            if self.series.startswith(SCHEDULE_SERIES_PREFIX)
            else ""
        )

    @property
    def stopping(self) -> bool:
        """Whether a stop was requested. This stays true after the deployment has stopped."""
        return self.desired == Desired.STOP

    @property
    def sleeping(self) -> bool:
        """Whether the deployment is stopping or stopped because it was idle, and has not been woken since."""
        return self.asleep_at is not None and self.stopping

    @property
    def paused(self) -> bool:
        """Whether it was stopped for being idle or outside its running hours, and will restart automatically."""
        down = self.stopping or self.status in states.TERMINAL
        return self.sleeping or (self.off_hours_at is not None and down)

    @property
    def expected_to_run(self) -> bool:
        """Whether it is unfinished or paused; see `EXPECTED_TO_RUN`."""
        return self.status in states.UNFINISHED or bool(self.asleep_at or self.off_hours_at)

    @property
    def launched(self) -> bool:
        """Whether it has fully started once and is still active: Running, Updating, or temporarily down."""
        return self.running_at is not None and self.status in states.LAUNCHED


class DeploymentEvent(StatedEvent):
    """One event on a deployment's timeline. Every status change adds one."""

    deployment = models.ForeignKey(Deployment, on_delete=models.CASCADE, related_name="events")
    allocation = models.ForeignKey(
        Allocation, null=True, blank=True, on_delete=models.CASCADE, related_name="events"
    )
    at = models.DateTimeField(default=timezone.now)
    actor = models.CharField(max_length=160, blank=True, help_text="DID, empty for the node itself.")
    kind = models.CharField(max_length=40, help_text="status, bid, commit, allocation, progress, shutdown")
    data = models.JSONField(default=dict, blank=True)
    # These may be null, so that SQLite adds them without copying the table.
    news = models.CharField(  # noqa: DJ001
        max_length=12, null=True, blank=True, editable=False, help_text="Why it may be worth a notice."
    )
    untold = models.BooleanField(
        null=True, blank=True, editable=False, help_text="The decision about its notice is still open."
    )

    class Meta:
        ordering = ["at", "id"]
        indexes = [
            models.Index(fields=["deployment", "at"], name="deployment_timeline"),
            # For the newest events across all deployments.
            models.Index(fields=["at", "id"], name="deployment_events_newest"),
            models.Index(fields=["id"], condition=models.Q(untold=True), name="deployment_events_untold"),
        ]
