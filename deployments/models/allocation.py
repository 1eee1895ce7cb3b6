"""Allocations, their attempts, their resource samples, and the tombstones of deleted ones."""

from __future__ import annotations

from datetime import datetime
from typing import TypeAlias

from django.db import models
from django.db.models import F, Q
from django.db.models.functions import Coalesce
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity
from capabilities.rules.statements import Statement
from capabilities.statement_columns import load_reason
from deployments.rules import states
from deployments.rules.failures import Cause, describe_cause
from deployments.rules.ports import PortBinding
from deployments.rules.states import ALLOCATION_TERMINAL, UNWANTED, Desired
from deployments.spec.ensemble.model import AllocationSpec
from deployments.spec.ensemble.workload.model import Workload
from node.machine.rules.executors import ExecutorAbilities, get_abilities
from node.machine.rules.instances import to_instance_id, to_public_allocation_id
from node.machine.rules.resources import Resources
from node.models import Node
from node.volume.person_keys import build_keeper_id

# The running attempt must stop, either permanently or for a restart.
STOPPING = Q(desired__in=sorted(UNWANTED)) | Q(desired_attempt__gt=F("attempt"))
# The node has asked its executor to run the instance. `attempt` cannot show this, because an instance that never
# started still counts the attempts of its predecessors.
START_REQUESTED = ~Q(execution_id="") | Q(started_at__isnull=False)
SERVING_OR_SPARE = Q(current=True) | Q(spare=True, desired__in=[Desired.HOLD, Desired.STANDBY])
# The instance is between two attempts.
RESTARTING = Q(desired=Desired.RUN) & (Q(desired_attempt__gt=F("attempt")) | Q(restart_at__isnull=False))
# The instance was evicted and waits for its machine; see `Allocation.paused`.
PAUSED_INSTANCE = Q(evicted=True, desired=Desired.STOP) & ~Q(status=states.AllocationStatus.COMPLETED)
# `Allocation.awaits_resume` for queries.
AWAITS_RESUME = PAUSED_INSTANCE & Q(resume=states.Resume.UNATTENDED, interruption=states.Interruption.EVICTED)
# `Allocation.standing` for queries.
STANDING = models.Case(
    models.When(
        status=states.AllocationStatus.PENDING, desired=Desired.STANDBY, then=models.Value("standby")
    ),
    models.When(PAUSED_INSTANCE, status__in=sorted(ALLOCATION_TERMINAL), then=models.Value("paused")),
    models.When(status=states.AllocationStatus.FAILED, reason=Cause.EVICTED, then=models.Value("evicted")),
    models.When(
        status=states.AllocationStatus.RUNNING, node__lost_at__isnull=False, then=models.Value("node lost")
    ),
    default=F("status"),
)
# A site that was offline learns late that an instance has ended, and only then can fetch its log and results.
END_KNOWN_AT = Coalesce("end_reported_at", "ended_at")


class Allocation(Recorded):
    """An instance: one allocation of one version, placed on one node.

    Moving an allocation creates a new row; the old row is neither reused nor deleted.

    The `desired*` fields hold the desired state. `status` and the fields after it hold the state that the node
    reports. If another attempt follows, the transaction that records the end of an attempt also resets the status
    to pending.
    """

    not_recorded = (
        "spec",
        "granted",
        "tariff",
        "image",
        "image_check",
        "timeline_lines",
        "predecessor_ports",
        "max_duration_s",
        "detail",
        "progress",
        "health_detail",
        "health_failures",
        "health_checked_at",
        "warnings",
        "version",
        "generation",
        "checkpoint",
        "checkpoint_due",
        "checkpoint_problem",
        "results_since",
        "end_reported_at",
        "desired_reason_code",
        "desired_reason_fields",
    )
    recorded_as = {
        "blocked_by": "in_way",
        "blocked_reason": "gap",
        "leave_reason": "must_leave",
        "desired_reason": "desired_why",
    }

    Status: TypeAlias = states.AllocationStatus

    id = models.CharField(
        primary_key=True,
        max_length=255,
        help_text="<deployment>_<node>.<allocation>; that of a later instance ends with ~<round>.",
    )
    deployment = models.ForeignKey(
        "deployments.Deployment",
        on_delete=models.CASCADE,
        related_name="instances",
        related_query_name="allocations",
    )
    # Versions are only deleted together with their deployment.
    version = models.ForeignKey("deployments.Version", on_delete=models.DO_NOTHING, related_name="+")
    round = models.PositiveIntegerField(
        default=0, help_text="The bidding round that placed it. With its name, that names it on every site."
    )
    replaces = models.ForeignKey("self", null=True, blank=True, on_delete=models.DO_NOTHING, related_name="+")
    current = models.BooleanField(default=True, help_text="The id of the allocation means this instance.")
    spare = models.BooleanField(default=False, help_text="It belongs to a standby that has not taken over.")
    blocked_by = models.JSONField(
        db_column="in_way",
        default=list,
        blank=True,
        help_text="The allocations whose outdated instances have to end before it starts, as its node has found.",
    )
    leave_reason = models.CharField(
        db_column="must_leave", max_length=160, blank=True, help_text="Why it has to leave its machine soon."
    )
    blocked_reason = models.CharField(
        db_column="gap", max_length=120, blank=True, help_text="Why those have to end first."
    )
    owner = models.ForeignKey(Identity, on_delete=models.PROTECT, related_name="allocations")
    node = models.ForeignKey(
        Node, on_delete=models.PROTECT, related_name="allocations", help_text="Provider."
    )
    ensemble_node = models.CharField(max_length=255)
    name = models.CharField(max_length=255)
    type = models.CharField(max_length=8, help_text="task or service")
    executor = models.CharField(max_length=16)
    spec = models.JSONField(
        help_text="The allocation as parsed: execution, resources, volumes, keys, scripts."
    )
    granted = models.JSONField(
        default=dict, blank=True, help_text="The resources that its node has committed to it."
    )
    tariff = models.JSONField(
        null=True, blank=True, editable=False, help_text="Its price, if it runs for or on another site."
    )
    contract = models.ForeignKey(
        "deployments.Contract",
        null=True,
        blank=True,
        editable=False,
        on_delete=models.PROTECT,
        related_name="instances",
    )
    rights = models.CharField(
        max_length=7,
        blank=True,
        default="",
        help_text="The rights of its container: default, allowed (default by an allowance) or tight; empty: tight.",
    )
    image = models.TextField(
        blank=True,
        help_text="The id of the image that it had last, then NAME@DIGEST of it or of the bases of its build.",
    )
    image_check = models.JSONField(
        null=True, blank=True, help_text="The health check that the image of its attempt brings."
    )
    max_duration_s = models.FloatField(
        db_column="lasts_s",
        null=True,
        blank=True,
        help_text="The longest time that it holds its resources; empty: not known.",
    )
    level = models.PositiveIntegerField(default=0, help_text="Depth in depends_on; lower levels start first.")
    awaited_to_end = models.BooleanField(
        default=False, help_text="Allocations that depend on it start when it has completed."
    )
    dns_name = models.CharField(max_length=255)
    ports = models.JSONField(default=list, blank=True, help_text="[{public, private, protocol}]")
    host = models.CharField(max_length=255, blank=True, help_text="Where another site has its public ports.")
    priv_addr = models.CharField(max_length=64, blank=True)
    exposed = models.CharField(
        max_length=200,
        blank=True,
        help_text="TCP ports inside that the image or the ensemble names, separated by spaces.",
    )
    predecessor_ports = models.JSONField(
        db_column="open_before",
        null=True,
        blank=True,
        editable=False,
        help_text="Until an instance of an update is up: the ports that its predecessor had open, such as 80/tcp.",
    )
    held_bytes = models.BigIntegerField(
        default=0,
        help_text="The size of the ended execution, while it stays for results that were not stored.",
    )
    desired = models.CharField(
        max_length=7, default=Desired.RUN.value, choices=[(choice.value, choice.value) for choice in Desired]
    )
    desired_attempt = models.PositiveIntegerField(
        default=0, help_text="Above `attempt`: it is to start again."
    )
    desired_reason = models.CharField(
        db_column="desired_why", max_length=120, blank=True, help_text="Why it is to stop or to start again."
    )
    desired_reason_code = models.CharField(  # noqa: DJ001
        max_length=64,
        null=True,
        blank=True,
        editable=False,
        help_text="Identifies the reason to stop or restart, for programs.",
    )
    desired_reason_fields = models.JSONField(
        null=True,
        blank=True,
        editable=False,
        help_text="The names and figures in the reason to stop or restart, for programs.",
    )
    # These may be null, so that SQLite adds them without copying the table.
    evicted = models.BooleanField(
        null=True,
        blank=True,
        editable=False,
        help_text="Its last stop gave the machine back to its owners. It continues there afterwards.",
    )
    interruption = models.CharField(  # noqa: DJ001
        max_length=16, null=True, blank=True, editable=False, help_text="Why its attempt was interrupted."
    )
    checkpoint = models.CharField(  # noqa: DJ001
        max_length=64,
        null=True,
        blank=True,
        editable=False,
        help_text="Digest of the results that this instance starts with; after its end, of those for its successor.",
    )
    checkpoint_due = models.BooleanField(
        null=True, blank=True, editable=False, help_text="Its results have yet to become its checkpoint."
    )
    checkpoint_problem = models.TextField(  # noqa: DJ001
        null=True, blank=True, editable=False, help_text="Why the due checkpoint could not be made."
    )
    resume = models.CharField(  # noqa: DJ001
        max_length=16,
        null=True,
        blank=True,
        editable=False,
        choices=[(choice.value, choice.value) for choice in states.Resume],
        help_text="How this job continues with its results. Empty if every attempt starts without them.",
    )
    results_since = models.PositiveIntegerField(
        null=True,
        blank=True,
        editable=False,
        help_text="The first attempt on this machine whose results a later attempt may continue with.",
    )
    end_reported_at = models.DateTimeField(
        null=True, blank=True, editable=False, help_text="When this site heard that it had ended elsewhere."
    )
    leased = models.BooleanField(
        default=False, help_text="Its site ends it without word of the orchestrator."
    )
    generation = models.BigIntegerField(default=0, help_text="That of its part when its wish last changed.")
    status = models.CharField(
        max_length=10, choices=states.build_enum_choices(Status), default=Status.PENDING.value
    )
    prepared_at = models.DateTimeField(
        null=True, blank=True, editable=False, help_text="Since then it has its image, files and secrets."
    )
    reason = models.CharField(max_length=40, blank=True, help_text="Named cause: exit_code, oom_killed, ...")
    detail = models.TextField(blank=True, help_text="The sentence behind the reason.")
    progress = models.CharField(max_length=120, blank=True, help_text="image 62 %")
    exit_code = models.IntegerField(null=True, blank=True)
    health = models.CharField(
        max_length=9, blank=True, help_text="starting, healthy or unhealthy; empty without a check."
    )
    health_detail = models.TextField(blank=True, help_text="The last answer: GET /health -> 503 after 12 ms")
    health_failures = models.PositiveIntegerField(default=0, help_text="Bad answers in a row that count.")
    health_checked_at = models.DateTimeField(null=True, blank=True, editable=False)
    warnings = models.TextField(
        db_column="notes",
        blank=True,
        help_text="The settings that the node could not apply, such as a limit; one sentence a line.",
    )
    timeline_lines = models.TextField(
        db_column="notices",
        blank=True,
        help_text="The last lines that its node has written on the timeline, for its orchestrator.",
    )
    attempt = models.PositiveIntegerField(default=0)
    grace_s = models.FloatField(null=True, blank=True, help_text="Somebody has given it so long to stop.")
    grace_attempt = models.PositiveIntegerField(
        null=True, blank=True, help_text="The attempt that has that time."
    )
    up_at = models.DateTimeField(
        null=True,
        blank=True,
        editable=False,
        help_text="Up since then: healthy, or without a check has run for some moments; empty: not yet.",
    )
    early_ends = models.PositiveIntegerField(
        default=0,
        editable=False,
        help_text="How often in a row it has ended before it was up, or soon after.",
    )
    execution_id = models.CharField(
        max_length=80, blank=True, help_text="The executor's name of the attempt; empty before the first."
    )
    restart_at = models.DateTimeField(
        null=True, blank=True, editable=False, help_text="Its next attempt is not started before."
    )
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    started_at = models.DateTimeField(null=True, blank=True)
    ended_at = models.DateTimeField(null=True, blank=True)

    class Meta:
        ordering = ["deployment_id", "level", "id"]
        constraints = [
            models.UniqueConstraint(
                fields=["deployment", "ensemble_node", "name"],
                condition=Q(current=True),
                name="one_current_instance",
            )
        ]
        indexes = [
            models.Index(fields=["node", "status"], name="allocation_on_node"),
            # Without these two, the end of each task would read all allocations that its node has ever had.
            models.Index(fields=["deployment", "node"], name="allocation_of_part"),
            models.Index(fields=["execution_id"], name="allocation_of_execution"),
            models.Index(fields=["id"], condition=Q(checkpoint_due=True), name="allocation_checkpoint_due"),
            # For lists filtered by owner, unfiltered, and filtered by status.
            models.Index(
                fields=["owner", "-created_at", "id", "deployment", "status", "type", "executor", "current"],
                name="allocation_listed",
            ),
            models.Index(
                fields=["-created_at", "id", "deployment", "status", "type", "executor", "current"],
                name="allocation_newest",
            ),
            models.Index(
                fields=["status", "-created_at", "id", "deployment", "owner", "current"],
                name="allocation_in_status",
            ),
        ]

    def __str__(self) -> str:
        return f"{self.ensemble_node}.{self.name}"

    @property
    def public_id(self) -> str:
        """The allocation's id, which stays the same when the allocation moves."""
        return to_public_allocation_id(self.id)

    @property
    def instance_id(self) -> str:
        """The id of this particular instance, whether or not it is the current one."""
        return to_instance_id(self.id)

    @property
    def instance_name(self) -> str:
        """The instance id without the deployment prefix: `node.allocation~round`."""
        return self.instance_id.partition("_")[2]

    @property
    def replaced_instance_id(self) -> str | None:
        """The `instance_id` of the instance that this one replaced."""
        return self.replaces_id and to_instance_id(self.replaces_id)

    @property
    def abilities(self) -> ExecutorAbilities:
        """The abilities of its executor."""
        return get_abilities(self.executor)

    @property
    def parsed_spec(self) -> AllocationSpec:
        """The parsed `spec`: that of the version, plus other allocations' addresses and anonymous volumes."""
        return AllocationSpec.load(self.spec, name=self.name)

    @property
    def workload(self) -> Workload:
        """The workload in its `spec`."""
        execution = self.spec["execution"]
        return Workload.from_params(execution["params"], execution["type"])

    @property
    def resources(self) -> Resources:
        """The resources that the node has committed to this instance."""
        return Resources.parse(self.granted)

    @property
    def bindings(self) -> tuple[PortBinding, ...]:
        """The public ports, each with the private port that it maps to."""
        return tuple(
            PortBinding(port["public"], port["private"], port["protocol"], port.get("address", ""))
            for port in self.ports
        )

    @property
    def stopping(self) -> bool:
        """Whether the current attempt must stop; see `STOPPING`."""
        return self.desired in UNWANTED or self.desired_attempt > self.attempt

    @property
    def paused(self) -> bool:
        """Whether it was evicted, and waits for its machine."""
        return states.is_paused(self.desired, self.status, evicted=bool(self.evicted))

    @property
    def awaits_resume(self) -> bool:
        """Whether it is paused, and its provider will start it again without a request."""
        return states.awaits_resume(self.resume, self.interruption, paused=self.paused)

    @property
    def end_known_at(self) -> datetime | None:
        """When this site learned that the instance has ended; see `END_KNOWN_AT`."""
        return self.end_reported_at or self.ended_at

    @property
    def restarting(self) -> bool:
        """Whether the instance is between two attempts; see `RESTARTING`."""
        return self.desired == Desired.RUN and (
            self.desired_attempt > self.attempt or self.restart_at is not None
        )

    @property
    def startable(self) -> bool:
        """Whether `start` would have an effect: the instance has ended, or a stop was requested."""
        if self.paused:
            return False  # it resumes automatically when its machine accepts work again
        return self.status in ALLOCATION_TERMINAL or self.desired == Desired.STOP

    @property
    def desired_reason_statement(self) -> Statement | None:
        """Why the instance is to stop or to start again."""
        return load_reason(self.desired_reason_code, self.desired_reason_fields, self.desired_reason)

    @property
    def restart_why(self) -> str:
        """Why it is being restarted; empty if it is not."""
        return self.desired_reason if self.restarting else ""

    @property
    def storage_owner_key(self) -> str:
        """The key under which the node stores its files and images: the owner, or a user of the owning site."""
        return build_keeper_id(self.owner.did, self.deployment.person)

    @property
    def why(self) -> str:
        """A readable description of why the instance ended."""
        return describe_cause(self.reason, self.detail)

    @property
    def replacement_reason(self) -> str:
        """Why the instance was replaced: the reason for the stop request, or else the reason it ended."""
        return self.desired_reason or self.why

    @property
    def standing(self) -> str:
        """The status for display, such as `node lost` instead of `running`, or `standby` instead of `pending`."""
        if self.status == self.Status.PENDING and self.desired == Desired.STANDBY:
            return self.Status.STANDBY
        if self.paused and self.status in ALLOCATION_TERMINAL:
            return "paused"
        if self.status == self.Status.FAILED and self.reason == Cause.EVICTED:
            return "evicted"
        if self.status == self.Status.RUNNING and self.node.lost_at:
            return "node lost"
        return self.status

    @property
    def awaits(self) -> str:
        """A description of the pending step towards the desired state; empty if there is none, or for a restart."""
        if self.status in ALLOCATION_TERMINAL:
            return ""
        if self.desired in UNWANTED:
            return f"to be stopped: {self.desired_reason}" if self.desired_reason else "to be stopped"
        if self.desired != Desired.STANDBY:
            return ""
        if self.spare:
            readiness = "prepared" if self.prepared_at else "being prepared"
            return f"{readiness} to take over if its primary is lost"
        if self.prepared_at:
            return "prepared; it starts when what it replaces has ended"
        return "being prepared, while what it replaces goes on"


class AllocationAttempt(models.Model):
    """One start of an allocation, from the request to its end. An allocation has at most one open attempt."""

    allocation = models.ForeignKey(Allocation, on_delete=models.CASCADE, related_name="attempts")
    number = models.PositiveIntegerField()
    execution_id = models.CharField(max_length=80, unique=True, help_text="The executor's name of it.")
    why = models.CharField(max_length=120, blank=True, help_text="Why it was started; empty for the first.")
    scope = models.PositiveSmallIntegerField(
        null=True, blank=True, help_text="Which group's restarts it counts to: 0 its own; empty: to nobody's."
    )
    asked_at = models.DateTimeField(default=timezone.now)
    started_at = models.DateTimeField(null=True, blank=True)
    ended_at = models.DateTimeField(null=True, blank=True)
    cause = models.CharField(max_length=40, blank=True, help_text="Named cause of its end.")
    detail = models.TextField(blank=True)
    exit_code = models.IntegerField(null=True, blank=True)
    stored = models.BooleanField(
        default=False, db_default=False, help_text="The site's storage has got its log and its results."
    )

    class Meta:
        ordering = ["allocation_id", "number"]
        constraints = [
            models.UniqueConstraint(fields=["allocation", "number"], name="attempt_number_once"),
            models.UniqueConstraint(
                fields=["allocation"], condition=models.Q(ended_at=None), name="one_open_attempt"
            ),
        ]

    def __str__(self) -> str:
        return f"attempt {self.number} of {self.allocation_id}"


class AllocationSample(models.Model):
    """The resource use of one allocation at one moment. Null means that a figure is not known.

    Counters run from the start of the attempt. The difference between two samples of an attempt is therefore exact,
    even if samples between them have been deleted.
    """

    allocation = models.ForeignKey(
        Allocation, on_delete=models.CASCADE, related_name="samples", db_index=False
    )
    at = models.DateTimeField(default=timezone.now)
    attempt = models.PositiveIntegerField(default=0)
    kept = models.BooleanField(
        default=False, help_text="Stays when the samples beside it are dropped: one in some minutes."
    )
    cpu_ns = models.BigIntegerField(null=True, help_text="CPU time used so far.")
    cpu_percent = models.FloatField(null=True, help_text="The percent of one core, since the sample before.")
    ram_used_bytes = models.BigIntegerField(default=0)
    ram_limit_bytes = models.BigIntegerField(null=True)
    rx_bytes = models.BigIntegerField(null=True, help_text="Received so far.")
    tx_bytes = models.BigIntegerField(null=True, help_text="Sent so far.")
    read_bytes = models.BigIntegerField(null=True, help_text="Read from disks so far.")
    written_bytes = models.BigIntegerField(null=True, help_text="Written to disks so far.")
    disk_used_bytes = models.BigIntegerField(null=True, help_text="On its own disk and its volumes.")
    pids = models.PositiveIntegerField(default=0)
    gpus = models.JSONField(default=list, blank=True, help_text="Each GPU it holds, with its use.")

    class Meta:
        indexes = [
            # Charts read the samples of one allocation in order.
            models.Index(fields=["allocation", "at"], name="allocation_samples"),
            # The retention looks for old samples that are not kept.
            models.Index(fields=["kept", "at"], name="allocation_samples_old"),
        ]

    def __str__(self) -> str:
        return f"{self.allocation_id} at {self.at}"


class AllocationTombstone(models.Model):
    """The permanent record of a started allocation whose deployment is deleted. It is never changed or deleted."""

    # A replaced instance has its `to_instance_id` here.
    allocation_id = models.CharField(primary_key=True, max_length=255)
    deployment_id = models.CharField(max_length=64, db_index=True)
    deployment_name = models.CharField(max_length=200)
    name = models.CharField(max_length=511, help_text="node.allocation, as in the ensemble.")
    owner_did = models.CharField(max_length=160, db_index=True)
    node_name = models.CharField(max_length=64, help_text="The machine it ran on.")
    executor = models.CharField(max_length=16)
    image = models.TextField(blank=True)
    status = models.CharField(max_length=10)
    reason = models.CharField(max_length=40, blank=True)
    exit_code = models.IntegerField(null=True)
    attempts = models.PositiveIntegerField(default=0)
    created_at = models.DateTimeField()
    started_at = models.DateTimeField(null=True)
    ended_at = models.DateTimeField(null=True)
    deleted_at = models.DateTimeField(default=timezone.now)
    deleted_by = models.CharField(max_length=160, blank=True, help_text="DID.")

    class Meta:
        ordering = ["-deleted_at", "allocation_id"]

    def __str__(self) -> str:
        return f"{self.name} of {self.deployment_name}"
