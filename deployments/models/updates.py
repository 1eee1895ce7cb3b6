"""Updates of a deployment from one version to another."""

from django.db import models
from django.utils import timezone

from capabilities.statement_columns import StatedReason
from deployments.models.versions import Version
from deployments.rules.states import UpdateState, build_enum_choices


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
