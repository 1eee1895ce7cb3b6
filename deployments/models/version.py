"""Deployment versions, updates between versions, and the webhooks that trigger updates."""

import uuid
from typing import Any

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Credential, Identity
from capabilities.statement_columns import StatedReason
from deployments.rules.states import UpdateState, build_enum_choices


class Version(models.Model):
    """One submitted revision of an ensemble. It is immutable, so any process may cache it."""

    id = models.UUIDField(
        "ID", primary_key=True, default=uuid.uuid4, editable=False, help_text="The UUID of the version."
    )
    deployment = models.ForeignKey(
        "deployments.Deployment",
        on_delete=models.CASCADE,
        related_name="versions",
        help_text="The deployment to which the version belongs.",
    )
    number = models.PositiveIntegerField(
        help_text="The number of the version within the deployment, counted from 1."
    )
    author = models.CharField(
        max_length=160, blank=True, help_text="The DID of the person or site that submitted the version."
    )
    note = models.CharField(max_length=200, blank=True, help_text="The author's comment on the version.")
    follows = models.PositiveIntegerField(
        "previous working version",
        null=True,
        blank=True,
        help_text="The number of the last version that had run successfully when this version was submitted.",
    )
    restores = models.PositiveIntegerField(
        "restored version",
        null=True,
        blank=True,
        help_text="For a rollback: the number of the version that is brought back.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the version was submitted."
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
    source = models.TextField(blank=True, help_text="The YAML file as submitted.")
    ensemble = models.JSONField(
        help_text="The parsed ensemble (format V1), with the digests of the uploaded files."
    )
    compose_file = models.TextField(  # noqa: DJ001 - a column with a default would rewrite the table
        null=True,
        blank=True,
        editable=False,
        help_text="The compose file from which the YAML file was translated.",
    )

    class Meta:
        constraints = [models.UniqueConstraint(fields=["deployment", "number"], name="version_number_once")]

    def __str__(self) -> str:
        return f"version {self.number} of {self.deployment_id[:8]}"

    def save(self, **options: Any) -> None:
        """Insert the version. Saving it a second time raises a database error."""
        options["force_insert"] = True
        super().save(**options)


class Update(StatedReason):
    """A rollout of a version to a running deployment, or a move. `Deployment.update` is the one in progress."""

    deployment = models.ForeignKey(
        "deployments.Deployment",
        on_delete=models.CASCADE,
        related_name="updates",
        help_text="The deployment that is updated or moved.",
    )
    version = models.ForeignKey(
        Version,
        on_delete=models.DO_NOTHING,
        related_name="updates",
        help_text="The version that is rolled out.",
    )
    previous = models.ForeignKey(
        Version,
        on_delete=models.DO_NOTHING,
        related_name="+",
        verbose_name="previous version",
        help_text="The version to which the deployment returns if the update fails.",
    )
    state = models.CharField(
        max_length=10,
        choices=build_enum_choices(UpdateState),
        default=UpdateState.ROLLING.value,
        help_text="Whether the update is in progress, paused or rolling back, or how the update ended.",
    )
    round = models.PositiveIntegerField(
        "bidding round",
        help_text=(
            "The last bidding round before the update. Instances from later rounds must become ready for "
            "the update to succeed."
        ),
    )
    canary = models.PositiveIntegerField(
        "canary replicas",
        default=0,
        help_text="After how many updated replicas the update pauses. 0: no pause.",
    )
    anywhere = models.BooleanField(
        "may change nodes",
        default=False,
        help_text="Whether the new instances may be placed on other nodes, because the current nodes lack capacity.",
    )
    origins = models.JSONField(
        default=dict,
        blank=True,
        help_text="For a move: by ensemble node, the ID of the node that is being left.",
    )
    target = models.CharField(
        max_length=160,
        blank=True,
        help_text="For a move: the peer ID of the destination node. Empty: any other node.",
    )
    by_notice = models.BooleanField(
        "caused by the machine's owner",
        default=False,
        help_text="Whether the move was started because a machine's owner asked the work to leave, as in a drain.",
    )
    from_copy = models.BooleanField(
        "from copied results",
        default=False,
        db_default=False,
        help_text=(
            "Whether the job continues from the last copy of the results, instead of waiting for an offline "
            "machine."
        ),
    )
    refusal = models.TextField(blank=True, help_text="Why the volumes cannot be copied for the move.")
    patience_s = models.FloatField(
        "progress timeout", help_text="After how many seconds without progress the update fails."
    )
    failed = models.ForeignKey(
        "deployments.Allocation",
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="+",
        verbose_name="failed instance",
        help_text="The instance that did not become ready, and whose log may show why.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the update began."
    )
    changed_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the update last changed state or made progress."
    )
    reason = models.TextField(blank=True, help_text="Why the update is waiting or rolling back.")
    reasons = models.JSONField(
        "failed checks",
        default=list,
        blank=True,
        help_text="The placement checks that failed, each with the figures that were compared.",
    )

    class Meta:
        ordering = ["created_at", "pk"]

    def __str__(self) -> str:
        return f"update to {self.version}"


class Hook(Recorded, Credential):
    """A secret webhook URL that reapplies a deployment. It is valid while its creator may change the deployment."""

    not_recorded = ("digest", "repositories")

    deployment = models.OneToOneField(
        "deployments.Deployment",
        on_delete=models.CASCADE,
        related_name="+",
        help_text="The deployment that a call of the webhook applies again.",
    )
    maker = models.ForeignKey(
        Identity,
        on_delete=models.CASCADE,
        related_name="+",
        verbose_name="created by",
        help_text="The person who created the webhook, and with whose rights the webhook acts.",
    )
    digest = models.CharField(
        max_length=64, unique=True, editable=False, help_text="The hash of the secret in the webhook's URL."
    )
    pull = models.BooleanField(
        "pulls images",
        default=True,
        help_text="Whether a call checks the registries for newer images under the same tags.",
    )
    workflow = models.CharField(
        max_length=100,
        blank=True,
        db_default="",
        help_text="The only CI workflow whose runs trigger an update. Empty: all workflows, and pushes.",
    )
    repositories = models.JSONField(
        default=list,
        blank=True,
        help_text="The Git repositories for which the webhook may use the creator's credentials.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the webhook was created."
    )
    expires_at = models.DateTimeField(
        null=True,
        blank=True,
        help_text="When the webhook expires, together with the API token that created the webhook. Empty: never.",
    )

    class Meta:
        ordering = ["-created_at"]

    def __str__(self) -> str:
        return f"hook of {self.deployment_id[:8]}"


class HookCall(StatedReason):
    """One request to a hook.

    waiting -> applying -> applied | unchanged | failed, or back to waiting for a retry. A request that needs no
    action is created as `ignored`, and a request to a hook that is no longer valid as `failed`.
    """

    class State(models.TextChoices):
        """The progress of a call."""

        WAITING = "waiting"
        APPLYING = "applying"
        APPLIED = "applied"
        UNCHANGED = "unchanged"
        IGNORED = "ignored"
        FAILED = "failed"

    hook = models.ForeignKey(
        Hook, on_delete=models.CASCADE, related_name="calls", help_text="The webhook that was called."
    )
    at = models.DateTimeField(
        "time", default=timezone.now, editable=False, help_text="When the request arrived."
    )
    event = models.CharField(max_length=160, help_text="The sender and the cause of the request, in words.")
    delivery = models.CharField(
        "delivery ID",
        max_length=64,
        blank=True,
        help_text="The sender's ID for the request, by which repeated deliveries are recognized.",
    )
    remote_addr = models.CharField(
        "remote address",
        max_length=64,
        blank=True,
        help_text="The network address from which the request came.",
    )
    state = models.CharField(
        max_length=10,
        choices=State.choices,
        default=State.WAITING,
        help_text="Whether the call is waiting or being applied, or what the result was.",
    )
    due_at = models.DateTimeField(
        "next try at",
        null=True,
        blank=True,
        db_index=True,
        help_text="When the call is next processed. Empty once the call has a result.",
    )
    tries = models.PositiveSmallIntegerField(
        default=0, help_text="How often a worker has tried to apply the call."
    )
    version = models.PositiveIntegerField(
        null=True, blank=True, help_text="The number of the version that the call created, if any."
    )
    reason = models.TextField(blank=True, help_text="Why the call was ignored, has failed or is waiting.")

    class Meta:
        ordering = ["-id"]

    def __str__(self) -> str:
        return self.event
