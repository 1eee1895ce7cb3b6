"""Deployment versions, updates between versions, and the webhooks that trigger updates."""

from __future__ import annotations

import uuid
from typing import Any

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity
from capabilities.statement_columns import StatedReason
from deployments.rules.states import UpdateState, build_enum_choices


class Version(models.Model):
    """One submitted revision of an ensemble. It is immutable, so any process may cache it."""

    id = models.UUIDField(primary_key=True, default=uuid.uuid4, editable=False)
    deployment = models.ForeignKey(
        "deployments.Deployment", on_delete=models.CASCADE, related_name="versions"
    )
    number = models.PositiveIntegerField(help_text="Counts from 1 within its deployment.")
    author = models.CharField(max_length=160, blank=True, help_text="DID of who asked for it.")
    note = models.CharField(max_length=200, blank=True, help_text="The remark of its author.")
    follows = models.PositiveIntegerField(
        null=True, blank=True, help_text="The number of the last version that had been up when it was made."
    )
    restores = models.PositiveIntegerField(
        null=True, blank=True, help_text="For a rollback: the number of the version that it brings back."
    )
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    overrides = models.JSONField(
        null=True,
        blank=True,
        editable=False,
        help_text="The file's values of the settings that options have overridden. Null before release 0.6.",
    )
    # Long columns are the last ones: SQLite reads a row up to the last column that a query asks for.
    source = models.TextField(blank=True, help_text="The YAML as submitted.")
    ensemble = models.JSONField(help_text="The parsed ensemble (V1), with the digests of its files.")

    class Meta:
        constraints = [models.UniqueConstraint(fields=["deployment", "number"], name="version_number_once")]

    def __str__(self) -> str:
        return f"version {self.number} of {self.deployment_id[:8]}"

    def save(self, **options: Any) -> None:
        """Insert the version. Saving it a second time raises a database error."""
        super().save(**options | {"force_insert": True})


class Update(StatedReason):
    """A rollout of a version to a running deployment, or a move. `Deployment.update` is the one in progress."""

    deployment = models.ForeignKey("deployments.Deployment", on_delete=models.CASCADE, related_name="updates")
    version = models.ForeignKey(Version, on_delete=models.DO_NOTHING, related_name="updates")
    previous = models.ForeignKey(
        Version,
        on_delete=models.DO_NOTHING,
        related_name="+",
        help_text="The version to which it would go back.",
    )
    state = models.CharField(
        max_length=10, choices=build_enum_choices(UpdateState), default=UpdateState.ROLLING.value
    )
    round = models.PositiveIntegerField(help_text="The instances of later bidding rounds have to get ready.")
    canary = models.PositiveIntegerField(default=0, help_text="It pauses after so many copies; 0: never.")
    anywhere = models.BooleanField(
        default=False, help_text="The successors had no room where they ran, and may get another node."
    )
    origins = models.JSONField(
        default=dict, blank=True, help_text="For a move: the id of the node that each ensemble node leaves."
    )
    target = models.CharField(
        max_length=160, blank=True, help_text="The peer id to move to; empty: any other."
    )
    by_notice = models.BooleanField(default=False, help_text="The owners of a machine have caused the move.")
    from_copy = models.BooleanField(
        default=False,
        db_default=False,
        help_text="The move does not wait for an offline machine. Its job continues from the last copy of its results.",
    )
    refusal = models.TextField(blank=True, help_text="Why the volumes of the move cannot be copied.")
    patience_s = models.FloatField(help_text="It fails after so long without progress.")
    failed = models.ForeignKey(
        "deployments.Allocation",
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="+",
        help_text="The instance that did not get ready. Its log may tell why.",
    )
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    changed_at = models.DateTimeField(default=timezone.now, editable=False)
    reason = models.TextField(blank=True, help_text="Why it waits, or goes back.")
    reasons = models.JSONField(default=list, blank=True, help_text="Each failed check with its numbers.")

    class Meta:
        ordering = ["created_at", "pk"]

    def __str__(self) -> str:
        return f"update to {self.version}"


class Hook(Recorded):
    """A secret webhook URL that reapplies a deployment. It is valid while its creator may change the deployment."""

    not_recorded = ("digest", "repositories")

    deployment = models.OneToOneField("deployments.Deployment", on_delete=models.CASCADE, related_name="+")
    maker = models.ForeignKey(
        Identity, on_delete=models.CASCADE, related_name="+", help_text="The person who got the address."
    )
    digest = models.CharField(max_length=64, unique=True, editable=False, help_text="That of the secret.")
    pull = models.BooleanField(default=True, help_text="It asks registries whether tags have moved.")
    workflow = models.CharField(
        max_length=100,
        blank=True,
        db_default="",
        help_text="The only workflow that counts; empty: all, and pushes.",
    )
    repositories = models.JSONField(
        default=list, blank=True, help_text="The addresses for which it may use its maker's logins."
    )
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    expires_at = models.DateTimeField(
        null=True, blank=True, help_text="The end of the API token with which it was made."
    )

    class Meta:
        ordering = ["-created_at"]

    def __str__(self) -> str:
        return f"hook of {self.deployment_id[:8]}"


class HookCall(models.Model):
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

    hook = models.ForeignKey(Hook, on_delete=models.CASCADE, related_name="calls")
    at = models.DateTimeField(default=timezone.now, editable=False)
    event = models.CharField(max_length=160, help_text="The sender and its cause, in words.")
    delivery = models.CharField(max_length=64, blank=True, help_text="The sender's id, which a repeat keeps.")
    remote_addr = models.CharField(max_length=64, blank=True)
    state = models.CharField(max_length=10, choices=State.choices, default=State.WAITING)
    due_at = models.DateTimeField(
        null=True, blank=True, db_index=True, help_text="The time of its next try; empty when it is settled."
    )
    tries = models.PositiveSmallIntegerField(default=0)
    version = models.PositiveIntegerField(null=True, blank=True, help_text="The version that it has made.")
    reason = models.TextField(blank=True)

    class Meta:
        ordering = ["-id"]

    def __str__(self) -> str:
        return self.event
