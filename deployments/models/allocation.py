"""Allocations, their attempts, their resource samples, and the tombstones of deleted ones."""

from datetime import datetime
from typing import TypeAlias

from django.db import models
from django.db.models import F, Q
from django.db.models.functions import Coalesce
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.choice_field import OpenChoiceField
from capabilities.models import Identity
from capabilities.rules.statements import JsonValue, Statement
from capabilities.statement_columns import build_reason_columns, load_reason
from deployments.ensemble.fields.allocations import AllocationType
from deployments.ensemble.model import AllocationSpec
from deployments.ensemble.workload.model import Workload
from deployments.rules import states
from deployments.rules.container_rights import ContainerRights
from deployments.rules.failures import (
    STOPPED_BY_OTHERS,
    UNCONFIRMED_CAUSES,
    WRITTEN_OFF,
    Cause,
    describe_cause,
)
from deployments.rules.ports import PortBinding
from deployments.rules.progress import ProgressKind
from deployments.rules.states import ALLOCATION_TERMINAL, UNWANTED, Desired
from node.machines.rules.executors import ExecutorAbilities, get_abilities
from node.machines.rules.instances import to_instance_id, to_public_allocation_id
from node.machines.rules.resources import Resources
from node.models import Node
from node.volumes.person_keys import build_keeper_id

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
        status=states.AllocationStatus.FAILED, reason__in=STOPPED_BY_OTHERS, then=models.Value("stopped")
    ),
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
        "timeline_statements",
        "predecessor_ports",
        "max_duration_s",
        "detail",
        "had_oom_kill",
        "progress",
        "progress_kind",
        "progress_bar",
        "pins",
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
        "give_back_reason",
    )
    recorded_as = {
        "blocked_by": "in_way",
        "blocked_reason": "gap",
        "leave_reason": "must_leave",
        "desired_reason": "desired_why",
    }

    Status: TypeAlias = states.AllocationStatus  # noqa: UP040 - code uses its members

    id = models.CharField(
        "ID",
        primary_key=True,
        max_length=255,
        help_text=(
            "The ID in the form DEPLOYMENT_NODE.ALLOCATION. The ID of a later instance of the allocation "
            "ends with ~ROUND."
        ),
    )
    deployment = models.ForeignKey(
        "deployments.Deployment",
        on_delete=models.CASCADE,
        related_name="instances",
        related_query_name="allocations",
        help_text="The deployment to which the allocation belongs.",
    )
    # Versions are only deleted together with their deployment.
    version = models.ForeignKey(
        "deployments.Version",
        on_delete=models.DO_NOTHING,
        related_name="+",
        help_text="The version of the deployment from which this instance was created.",
    )
    round = models.PositiveIntegerField(
        "bidding round",
        default=0,
        help_text=(
            "The bidding round that placed this instance. Name and round together identify the instance on "
            "every site."
        ),
    )
    replaces = models.ForeignKey(
        "self",
        null=True,
        blank=True,
        on_delete=models.DO_NOTHING,
        related_name="+",
        help_text="The earlier instance of the same allocation that this instance replaces.",
    )
    current = models.BooleanField(
        default=True,
        help_text=(
            "Whether this is the instance to which the allocation's ID refers, rather than a replaced or a "
            "future one."
        ),
    )
    spare = models.BooleanField(
        "standby",
        default=False,
        help_text="Whether this is a standby instance, which only starts if the primary instance is lost.",
    )
    blocked_by = models.JSONField(
        db_column="in_way",
        default=list,
        blank=True,
        help_text="The names of the allocations whose outdated instances must stop before this instance starts.",
    )
    leave_reason = models.CharField(
        "reason to leave",
        db_column="must_leave",
        max_length=160,
        blank=True,
        help_text="Why the instance must soon leave the node, such as a drain. Empty if the instance may stay.",
    )
    blocked_reason = models.CharField(
        db_column="gap",
        max_length=120,
        blank=True,
        help_text='Why the instances in "blocked by" must stop before this instance starts.',
    )
    owner = models.ForeignKey(
        Identity,
        on_delete=models.PROTECT,
        related_name="allocations",
        help_text="The person who owns the deployment, or the other site for which the allocation runs.",
    )
    node = models.ForeignKey(
        Node,
        on_delete=models.PROTECT,
        related_name="allocations",
        help_text="The node on which the instance is placed.",
    )
    ensemble_node = models.CharField(
        max_length=255,
        help_text='The entry under "nodes" in the ensemble file to which the allocation belongs.',
    )
    name = models.CharField(max_length=255, help_text="The name of the allocation in the ensemble file.")
    type = OpenChoiceField(
        max_length=8,
        choices=states.build_enum_choices(AllocationType),
        help_text="Whether the allocation keeps running (service) or runs once and exits (task).",
    )
    executor = models.CharField(
        max_length=16, help_text="The executor that runs the allocation, such as docker, process or vm."
    )
    spec = models.JSONField(
        "specification",
        help_text=(
            "The allocation's part of the parsed ensemble file: execution, resources, volumes, keys and "
            "scripts."
        ),
    )
    granted = models.JSONField(
        "reserved resources",
        default=dict,
        blank=True,
        help_text="The processor capacity, memory, disk and GPUs that the node has reserved for the instance.",
    )
    tariff = models.JSONField(
        null=True,
        blank=True,
        editable=False,
        help_text="The agreed price of an instance that runs for another site or on another site.",
    )
    contract = models.ForeignKey(
        "deployments.Contract",
        null=True,
        blank=True,
        editable=False,
        on_delete=models.PROTECT,
        related_name="instances",
        help_text="The contract between two sites under which the instance is billed, if any.",
    )
    rights = models.CharField(
        "container rights",
        max_length=7,
        blank=True,
        default="",
        choices=[(rights.value, rights.value) for rights in ContainerRights if rights],
        help_text=(
            "The container's Linux capabilities: default (Docker's set), allowed (Docker's set while the "
            "owner has an allowance), or tight (a reduced set). Empty means tight."
        ),
    )
    image = models.TextField(
        blank=True,
        help_text=(
            "The ID of the image that the instance last ran, followed by NAME@DIGEST of that image or of a "
            "build's base images."
        ),
    )
    image_check = models.JSONField(
        "health check of the image",
        null=True,
        blank=True,
        help_text="The health check that is defined in the container image of the current attempt.",
    )
    max_duration_s = models.FloatField(
        "maximum duration",
        db_column="lasts_s",
        null=True,
        blank=True,
        help_text=(
            "The longest time for which the instance can hold the reserved resources, in seconds. Empty if "
            "there is no known limit."
        ),
    )
    level = models.PositiveIntegerField(
        "start level",
        default=0,
        help_text="The allocation's depth in the depends_on graph. Allocations of lower levels start first.",
    )
    awaited_to_end = models.BooleanField(
        "dependents wait for completion",
        default=False,
        help_text="Whether allocations that depend on this one start only after this one has completed.",
    )
    dns_name = models.CharField(
        "DNS name",
        max_length=255,
        help_text="The name under which the deployment's other allocations reach this allocation.",
    )
    ports = models.JSONField(
        default=list,
        blank=True,
        help_text=(
            "The published ports, each with the port on the node (public), the port in the container "
            "(private) and the protocol."
        ),
    )
    host = models.CharField(
        max_length=255,
        blank=True,
        help_text=(
            "For an instance on another site: the host name or IP address at which the published ports are "
            "reachable."
        ),
    )
    priv_addr = models.CharField(
        "private address",
        max_length=64,
        blank=True,
        help_text="The IP address of the instance's container in the deployment's network.",
    )
    exposed = models.CharField(
        "exposed ports",
        max_length=200,
        blank=True,
        help_text="The TCP ports in the container that the image or the ensemble file declares, separated by spaces.",
    )
    predecessor_ports = models.JSONField(
        "ports of the predecessor",
        db_column="open_before",
        null=True,
        blank=True,
        editable=False,
        help_text=(
            "During an update: the ports that the replaced instance had open, such as 80/tcp. The new "
            "instance is ready once these are open again."
        ),
    )
    held_bytes = models.BigIntegerField(
        "size of unsaved results",
        default=0,
        help_text="The size in bytes of an exited container that is kept because the results could not be stored.",
    )
    desired = models.CharField(
        "desired state",
        max_length=7,
        default=Desired.RUN.value,
        choices=[(choice.value, choice.value) for choice in Desired],
        help_text=(
            "Whether the instance should keep a reservation (hold), be prepared without starting (standby), "
            "run, stop until started again (stop), or stop for good (retire)."
        ),
    )
    desired_attempt = models.PositiveIntegerField(
        default=0,
        help_text="The number of the attempt that should run. A number above the current attempt requests a restart.",
    )
    desired_reason = models.CharField(
        "reason for stop or restart",
        db_column="desired_why",
        max_length=120,
        blank=True,
        help_text="Why the instance was asked to stop or to restart.",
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
        help_text=(
            "Whether the instance was stopped because the machine's owner took the machine back. The "
            "instance continues there later."
        ),
    )
    give_back_reason = models.JSONField(
        "provider's reason",
        null=True,
        blank=True,
        editable=False,
        help_text="Why another site has ended or paused this instance, as a code with fields.",
    )
    interruption = models.CharField(  # noqa: DJ001
        max_length=16,
        null=True,
        blank=True,
        editable=False,
        choices=states.build_enum_choices(states.Interruption),
        help_text=(
            "Why the last attempt was interrupted: the instance was evicted, another replica of the group "
            "was, or the owner's site was offline for too long."
        ),
    )
    checkpoint = models.CharField(  # noqa: DJ001
        max_length=64,
        null=True,
        blank=True,
        editable=False,
        help_text=(
            "The digest of the saved results with which this instance starts. After the instance has ended: "
            "the digest of the results for the successor."
        ),
    )
    checkpoint_due = models.BooleanField(
        null=True,
        blank=True,
        editable=False,
        help_text="Whether the instance's results still have to be saved as a checkpoint for the successor.",
    )
    checkpoint_problem = models.TextField(  # noqa: DJ001
        null=True, blank=True, editable=False, help_text="Why the results could not be saved as a checkpoint."
    )
    resume = models.CharField(  # noqa: DJ001
        "resume mode",
        max_length=16,
        null=True,
        blank=True,
        editable=False,
        choices=[(choice.value, choice.value) for choice in states.Resume],
        help_text=(
            "How a restarted job gets the earlier results back: from a checkpoint, also from the node's own "
            "disk (on_node), or also with an automatic restart after an eviction (unattended). Empty: "
            "every attempt starts without them."
        ),
    )
    results_since = models.PositiveIntegerField(
        "first resumable attempt",
        null=True,
        blank=True,
        editable=False,
        help_text="The first attempt on this node with whose results a later attempt may continue.",
    )
    end_reported_at = models.DateTimeField(
        null=True,
        blank=True,
        editable=False,
        help_text="When this site learned that the instance had ended.",
    )
    leased = models.BooleanField(
        "stops without orchestrator",
        default=False,
        help_text=(
            "Whether the site that runs the instance stops the instance after losing contact with the "
            "owner's site, so that a replacement can start elsewhere."
        ),
    )
    generation = models.BigIntegerField(
        default=0,
        help_text=(
            "For an instance on another site: the part's generation (change counter) when the instance's "
            "desired state last changed."
        ),
    )
    status = models.CharField(
        max_length=10,
        choices=states.build_enum_choices(Status),
        default=Status.PENDING.value,
        help_text="The state of the instance, as last reported by the node.",
    )
    prepared_at = models.DateTimeField(
        null=True,
        blank=True,
        editable=False,
        help_text="When the image, the files and the secrets of the instance were ready on the node.",
    )
    reason = models.CharField(
        "reason code",
        max_length=40,
        blank=True,
        help_text="A code for why the last attempt ended, such as exit_code or oom_killed.",
    )
    detail = models.TextField(
        "reason in words", blank=True, help_text="A sentence that explains why the last attempt ended."
    )
    had_oom_kill = models.BooleanField(
        "a process was killed for memory",
        null=True,
        blank=True,
        help_text="Whether the last attempt ended with an exit code after another process was killed for "
        "memory. Null if that is unknown.",
    )
    progress = models.CharField(
        max_length=120, blank=True, help_text='The current step of a starting instance, such as "image 62 %".'
    )
    progress_kind = models.CharField(  # noqa: DJ001
        "kind of progress",
        max_length=12,
        null=True,
        blank=True,
        editable=False,
        choices=states.build_enum_choices(ProgressKind),
        help_text="Whether the progress text describes ordinary work, the build of an image, a wait, or an obstacle.",
    )
    pins = models.JSONField(
        "package versions",
        null=True,
        blank=True,
        editable=False,
        help_text="The versions of Python and of the packages that the task has started with, for later attempts.",
    )
    progress_bar = models.JSONField(
        null=True,
        blank=True,
        editable=False,
        help_text="The description and the figures of the newest progress bar in the output of a task.",
    )
    exit_code = models.IntegerField(
        null=True,
        blank=True,
        help_text="The exit code of the workload's main process. Empty until the process has exited.",
    )
    health = OpenChoiceField(
        max_length=9,
        blank=True,
        choices=states.build_enum_choices(states.HealthState),
        help_text="The result of the health check: starting, healthy or unhealthy. Empty without a health check.",
    )
    health_detail = models.TextField(
        "last health check",
        blank=True,
        help_text='The result of the last health check in words, such as "GET /health -> 503 after 12 ms".',
    )
    health_failures = models.PositiveIntegerField(
        "failed health checks", default=0, help_text="How many health checks in a row have counted as failed."
    )
    health_checked_at = models.DateTimeField(
        null=True, blank=True, editable=False, help_text="When the health check last ran."
    )
    warnings = models.TextField(
        db_column="notes",
        blank=True,
        help_text="The settings that the node could not apply, such as a limit, with one sentence per line.",
    )
    timeline_lines = models.TextField(
        db_column="notices",
        blank=True,
        help_text=(
            "The latest timeline messages about the instance, one per line, which are reported to the site "
            "that owns the deployment."
        ),
    )
    timeline_statements = models.JSONField(
        "codes of timeline messages",
        null=True,
        blank=True,
        editable=False,
        help_text="The code and the fields of each of the latest timeline messages about the instance.",
    )
    attempt = models.PositiveIntegerField(
        default=0,
        help_text="The number of the current attempt. Each start or restart of the allocation is one attempt.",
    )
    grace_s = models.FloatField(
        "grace period",
        null=True,
        blank=True,
        help_text=(
            "How many seconds a stop request gave the workload to exit before being killed. Empty: the "
            "configured time."
        ),
    )
    grace_attempt = models.PositiveIntegerField(
        "attempt of the grace period",
        null=True,
        blank=True,
        help_text="The number of the attempt to which the requested grace period applies.",
    )
    up_at = models.DateTimeField(
        "up since",
        null=True,
        blank=True,
        editable=False,
        help_text=(
            "Since when the instance is ready: healthy, or without a health check, running for a short "
            "while. Empty before that."
        ),
    )
    early_ends = models.PositiveIntegerField(
        "early exits",
        default=0,
        editable=False,
        help_text="How often in a row the workload has exited before becoming ready, or soon after.",
    )
    execution_id = models.CharField(
        "execution ID",
        max_length=80,
        blank=True,
        help_text="The executor's name for the current attempt. Empty before the first attempt.",
    )
    restart_at = models.DateTimeField(
        "next restart at",
        null=True,
        blank=True,
        editable=False,
        help_text="The earliest time at which the next attempt starts. Empty unless a restart is pending.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the instance was placed on the node."
    )
    started_at = models.DateTimeField(null=True, blank=True, help_text="When the current attempt started.")
    ended_at = models.DateTimeField(
        null=True, blank=True, help_text="When the instance ended. Empty while the instance has not ended."
    )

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
    def is_building_image(self) -> bool:
        """Whether its node is building its image."""
        return self.progress_kind == ProgressKind.BUILDING

    @property
    def is_waiting_for_disk(self) -> bool:
        """Whether its program has ended, and its node has no space yet to store the log and the results."""
        return self.status == self.Status.RUNNING and self.progress_kind == ProgressKind.BLOCKED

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
    def is_end_assumed(self) -> bool:
        """Whether `ended_at` is only when this site gave the instance up, without word of its machine."""
        return self.reason in {*WRITTEN_OFF, *UNCONFIRMED_CAUSES}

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
        if self.status == self.Status.FAILED and self.reason in STOPPED_BY_OTHERS:
            return self.Status.STOPPED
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


def build_desired_reason_columns(reason: Statement | None) -> dict[str, JsonValue]:
    """Return the column values for why instances are to stop or to start again. The sentence is cut to fit."""
    return build_reason_columns(reason, "desired_reason") | {"desired_reason": str(reason or "")[:120]}


class AllocationAttempt(models.Model):
    """One start of an allocation, from the request to its end. An allocation has at most one open attempt."""

    allocation = models.ForeignKey(
        Allocation,
        on_delete=models.CASCADE,
        related_name="attempts",
        help_text="The allocation that was started.",
    )
    number = models.PositiveIntegerField(
        help_text="The position of this attempt among the starts of the allocation."
    )
    execution_id = models.CharField(
        "execution ID", max_length=80, unique=True, help_text="The executor's name for this attempt."
    )
    why = models.CharField(
        "reason for the start",
        max_length=120,
        blank=True,
        help_text="Why the allocation was started again. Empty for the first attempt.",
    )
    scope = models.PositiveSmallIntegerField(
        "restart scope",
        null=True,
        blank=True,
        help_text=(
            "Which restart limit the attempt counts against: 0 is the allocation's innermost group, and "
            "higher numbers are enclosing groups. Empty: no limit."
        ),
    )
    asked_at = models.DateTimeField(
        "requested at", default=timezone.now, help_text="When the start was requested."
    )
    started_at = models.DateTimeField(
        null=True, blank=True, help_text="When the workload started. Empty if the workload has not started."
    )
    ended_at = models.DateTimeField(
        null=True, blank=True, help_text="When the attempt ended. Empty for the attempt in progress."
    )
    cause = models.CharField(
        "reason code",
        max_length=40,
        blank=True,
        help_text="A code for why the attempt ended, such as exit_code or oom_killed.",
    )
    detail = models.TextField(
        "reason in words", blank=True, help_text="A sentence that explains why the attempt ended."
    )
    exit_code = models.IntegerField(
        null=True,
        blank=True,
        help_text="The exit code of the workload's main process, if the process has exited.",
    )
    stored = models.BooleanField(
        default=False,
        db_default=False,
        help_text="Whether the attempt's log and results have been copied to the site's storage.",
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
        Allocation,
        on_delete=models.CASCADE,
        related_name="samples",
        db_index=False,
        help_text="The allocation that was measured.",
    )
    at = models.DateTimeField("time", default=timezone.now, help_text="When the sample was taken.")
    attempt = models.PositiveIntegerField(
        default=0, help_text="The number of the attempt during which the sample was taken."
    )
    kept = models.BooleanField(
        "kept for history",
        default=False,
        help_text="Whether the sample is kept when older samples are thinned out to one every few minutes.",
    )
    cpu_ns = models.BigIntegerField(
        "CPU time", null=True, help_text="The processor time used since the attempt started, in nanoseconds."
    )
    cpu_percent = models.FloatField(
        "CPU load",
        null=True,
        help_text="The processor use since the previous sample. 100 means one full core.",
    )
    ram_used_bytes = models.BigIntegerField(
        "memory used", default=0, help_text="The memory that the allocation uses, in bytes."
    )
    ram_limit_bytes = models.BigIntegerField(
        "memory limit", null=True, help_text="The allocation's memory limit, in bytes."
    )
    rx_bytes = models.BigIntegerField(
        "received", null=True, help_text="The bytes received over the network since the attempt started."
    )
    tx_bytes = models.BigIntegerField(
        "sent", null=True, help_text="The bytes sent over the network since the attempt started."
    )
    read_bytes = models.BigIntegerField(
        "read from disk", null=True, help_text="The bytes read from disks since the attempt started."
    )
    written_bytes = models.BigIntegerField(
        "written to disk", null=True, help_text="The bytes written to disks since the attempt started."
    )
    disk_used_bytes = models.BigIntegerField(
        "disk used",
        null=True,
        help_text="The bytes that the allocation uses in the container and in volumes.",
    )
    pids = models.PositiveIntegerField(
        "processes", default=0, help_text="The number of processes in the allocation."
    )
    gpus = models.JSONField(
        "GPUs",
        default=list,
        blank=True,
        help_text="The load and the memory use of each GPU that the allocation has reserved.",
    )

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
    allocation_id = models.CharField(
        "allocation ID",
        primary_key=True,
        max_length=255,
        help_text="The ID that the allocation had. For a replaced instance, the ID includes the bidding round.",
    )
    deployment_id = models.CharField(
        "deployment ID", max_length=64, db_index=True, help_text="The ID of the deleted deployment."
    )
    deployment_name = models.CharField(max_length=200, help_text="The name of the deleted deployment.")
    name = models.CharField(
        max_length=511, help_text="The name of the allocation in the ensemble file, as NODE.ALLOCATION."
    )
    owner_did = models.CharField(
        "owner's DID", max_length=160, db_index=True, help_text="The DID of the deployment's owner."
    )
    node_name = models.CharField(max_length=64, help_text="The name of the node on which the allocation ran.")
    executor = models.CharField(
        max_length=16, help_text="The executor that ran the allocation, such as docker."
    )
    image = models.TextField(blank=True, help_text="The image that the allocation ran.")
    private_images = models.JSONField(
        null=True,
        help_text="The repositories that the allocation used with a registry login. Null if that is not known.",
    )
    status = OpenChoiceField(
        max_length=10,
        choices=states.build_enum_choices(states.AllocationStatus),
        help_text="The last status of the allocation.",
    )
    reason = models.CharField(
        "reason code",
        max_length=40,
        blank=True,
        help_text="A code for why the allocation ended, such as exit_code or oom_killed.",
    )
    exit_code = models.IntegerField(
        null=True, help_text="The exit code of the allocation's last attempt, if known."
    )
    attempts = models.PositiveIntegerField(default=0, help_text="How often the allocation was started.")
    created_at = models.DateTimeField(help_text="When the allocation was placed on the node.")
    started_at = models.DateTimeField(null=True, help_text="When the allocation last started.")
    ended_at = models.DateTimeField(null=True, help_text="When the allocation ended.")
    deleted_at = models.DateTimeField(default=timezone.now, help_text="When the deployment was deleted.")
    deleted_by = models.CharField(
        max_length=160, blank=True, help_text="The DID of the person who deleted the deployment, if known."
    )

    class Meta:
        ordering = ["-deleted_at", "allocation_id"]

    def __str__(self) -> str:
        return f"{self.name} of {self.deployment_name}"
