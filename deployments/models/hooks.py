"""Deploy hooks and their calls."""

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Credential, Identity
from capabilities.statement_columns import StatedReason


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
