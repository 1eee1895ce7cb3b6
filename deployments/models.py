"""The models of deployments and their timelines. The other models of this package can be imported from here too."""

from __future__ import annotations

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity
from deployments.allocation.models import Allocation, AllocationAttempt, AllocationSample, AllocationTombstone
from deployments.bids.models import Bid, BidRequest
from deployments.exec.models import ExecSession
from deployments.open.models import Access, Visit, WebAddress
from deployments.price.models import PriceLimit
from deployments.queue.models import QueueGroup
from deployments.quota.models import Quota
from deployments.remote.models import Job, Share
from deployments.rules.outcomes import COMPLETED, OUTCOMES
from deployments.secret.models import AllocationSecrets, Secret
from deployments.sharing.models import Sharing
from deployments.sharing.rules import Level
from deployments.usage.models import UsageHour
from deployments.vm.models import VmImage
from node.logger.rules.spans import carried
from node.logger.rules.traceparent import TRACEPARENT_LENGTH
from node.models import Node
from node.volume.people import KEY_LENGTH

__all__ = [
    "Access",
    "DOCUMENTS",
    "UNLISTED",
    "EVENT_KINDS",
    "Allocation",
    "AllocationAttempt",
    "AllocationSample",
    "AllocationSecrets",
    "AllocationTombstone",
    "Bid",
    "BidRequest",
    "Deployment",
    "DeploymentEvent",
    "ExecSession",
    "Job",
    "QueueGroup",
    "PriceLimit",
    "Quota",
    "Secret",
    "Share",
    "Sharing",
    "UsageHour",
    "Visit",
    "VmImage",
    "WebAddress",
]

# Long columns that no list of deployments shows; the queries of lists leave them out.
UNLISTED = ("source", "ensemble", "reasons")
# The same for lists of what belongs to deployments.
DOCUMENTS = (*UNLISTED, "demand")
# The kinds of timeline lines.
EVENT_KINDS = (
    "status",
    "notice",
    "bid",
    "commit",
    "queue",
    "allocation",
    "progress",
    "health",
    "recovery",
    "exec",
    "shutdown",
    "start",
)


class Deployment(Recorded):
    """An ensemble that somebody submitted, from Preparing to its end. The status is stored by name, not by number.

    The allowed changes of status, from `deployments.rules.states.ARROWS`; `services.timeline.move` enforces them:

        Preparing -> Committing | Failed | ShuttingDown
        Committing -> Failed | Preparing | Provisioning | ShuttingDown
        Provisioning -> Completed | Failed | Preparing | Running | ShuttingDown | Updating
        Running -> Completed | Failed | Provisioning | ShuttingDown | Updating
        Updating -> Failed | Running | ShuttingDown
        ShuttingDown -> Completed | Failed
        Completed -> Preparing | Provisioning | Running | Updating
        Failed -> Preparing | Provisioning | Running | Updating

    Completed and Failed are terminal until somebody starts the deployment again.
    """

    not_recorded = ("trace", "source", "ensemble", "demand", "reasons", "attempts_before", "updated_at")

    class Status(models.TextChoices):
        """The status names of the original."""

        PREPARING = "Preparing"
        COMMITTING = "Committing"
        PROVISIONING = "Provisioning"
        RUNNING = "Running"
        UPDATING = "Updating"
        SHUTTING_DOWN = "ShuttingDown"
        COMPLETED = "Completed"
        FAILED = "Failed"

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
    status = models.CharField(max_length=12, choices=Status.choices, default=Status.PREPARING)
    outcome = models.CharField(
        max_length=11,
        blank=True,
        choices=[(name, name) for name in OUTCOMES],
        help_text="How it has ended; empty while it has not. `unconfirmed`: who runs a part could not be told yet.",
    )
    reason = models.TextField(blank=True, help_text="Why it failed or is where it is.")
    only_tasks = models.BooleanField(default=False)
    stop_wanted = models.BooleanField(default=False, help_text="A shutdown was asked for.")
    fail_wanted = models.BooleanField(
        default=False, help_text="It ends as Failed once everything is stopped."
    )
    delete_wanted = models.BooleanField(
        default=False,
        help_text="It is deleted: nobody sees it any more, and a worker takes its rows and files away.",
    )
    attempt = models.PositiveIntegerField(default=0, help_text="Rounds of bid and commit so far.")
    attempts_before = models.JSONField(
        default=dict,
        blank=True,
        editable=False,
        help_text="For redeployed allocations: how often each was started before. No number is used twice.",
    )
    predecessors = models.JSONField(
        default=list,
        blank=True,
        editable=False,
        help_text="Ids of the deployments that it replaces. What they hold counts as its room. Never changed.",
    )
    deadline_at = models.DateTimeField(help_text="Running must be reached by then.")
    queue_wanted = models.BooleanField(default=False, help_text="Waits when it does not fit now.")
    queue_until = models.DateTimeField(null=True, blank=True, help_text="It waits no longer than that.")
    queued_at = models.DateTimeField(
        null=True, blank=True, editable=False, help_text="Waits in the queue since then."
    )
    # The span in which the row was created (`deployments/tracing.py`); empty while traces are off.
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
    # Long columns are the last ones: SQLite reads a row up to the last column that a query asks for.
    reasons = models.JSONField(default=list, blank=True, help_text="Each failed check with its numbers.")
    demand = models.JSONField(
        default=dict, blank=True, editable=False, help_text="Its needs: parts, static and dynamic ports."
    )
    metadata = models.JSONField(default=dict, blank=True)
    source = models.TextField(blank=True, help_text="The YAML as submitted.")
    ensemble = models.JSONField(help_text="The parsed ensemble (V1).")

    class Meta:
        ordering = ["-created_at"]
        indexes = [
            # For every list: it filters, counts and sorts in the index alone, as the rows are long.
            models.Index(
                fields=[
                    "owner",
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
            # The same for lists of all owners' deployments.
            models.Index(
                fields=[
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
            # For lists in the order of the last change.
            models.Index(fields=["updated_at", "id", "owner", "delete_wanted"], name="deployment_changed"),
            # The few deployments that are being deleted, which every list leaves out.
            models.Index(
                fields=["id", "delete_wanted"],
                condition=models.Q(delete_wanted=True),
                name="deployment_deleted",
            ),
            # For lists of one status, and for the sweep over unfinished deployments.
            models.Index(
                fields=[
                    "status",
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
        """The word that people see: the status, or the outcome where Completed would hide it."""
        completed = self.status == self.Status.COMPLETED and self.outcome not in ("", COMPLETED)
        return self.outcome if completed else self.status

    @property
    def phase(self) -> str:
        """The phase for the engine: the status, but Running for a started deployment that is Provisioning again."""
        begun = self.status == self.Status.PROVISIONING and self.running_at is not None
        return self.Status.RUNNING if begun else self.status


class DeploymentEvent(models.Model):
    """One line of a deployment's timeline; every change of status adds one."""

    deployment = models.ForeignKey(Deployment, on_delete=models.CASCADE, related_name="events")
    allocation = models.ForeignKey(
        Allocation, null=True, blank=True, on_delete=models.CASCADE, related_name="events"
    )
    at = models.DateTimeField(default=timezone.now)
    actor = models.CharField(max_length=160, blank=True, help_text="DID, empty for the node itself.")
    kind = models.CharField(max_length=40, help_text="status, bid, commit, allocation, progress, shutdown")
    text = models.TextField()
    data = models.JSONField(default=dict, blank=True)

    class Meta:
        ordering = ["at", "id"]
        indexes = [
            models.Index(fields=["deployment", "at"], name="deployment_timeline"),
            # For the newest lines of all deployments.
            models.Index(fields=["at", "id"], name="deployment_events_newest"),
        ]

    def __str__(self) -> str:
        return self.text
