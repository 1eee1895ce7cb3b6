"""The models of versions, and of the updates that lead from one to another."""

from __future__ import annotations

import uuid
from typing import Any

from django.db import models
from django.utils import timezone

from deployments.rules.states import UpdateState, choices_of


class Version(models.Model):
    """An ensemble as somebody asked for it. It never changes, so every process may keep what it has read of it."""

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
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    # Long columns are the last ones: SQLite reads a row up to the last column that a query asks for.
    source = models.TextField(blank=True, help_text="The YAML as submitted.")
    ensemble = models.JSONField(help_text="The parsed ensemble (V1), with the digests of its files.")

    class Meta:
        constraints = [models.UniqueConstraint(fields=["deployment", "number"], name="version_number_once")]

    def __str__(self) -> str:
        return f"version {self.number} of {self.deployment_id[:8]}"

    def save(self, **options: Any) -> None:
        """Insert the version. Saving it again is an error of the database."""
        super().save(**options | {"force_insert": True})


class Update(models.Model):
    """The change of a running deployment to a version, or its move. `Deployment.update` is the one under way."""

    deployment = models.ForeignKey("deployments.Deployment", on_delete=models.CASCADE, related_name="updates")
    version = models.ForeignKey(Version, on_delete=models.DO_NOTHING, related_name="updates")
    previous = models.ForeignKey(
        Version,
        on_delete=models.DO_NOTHING,
        related_name="+",
        help_text="The version to which it would go back.",
    )
    state = models.CharField(
        max_length=10, choices=choices_of(UpdateState), default=UpdateState.ROLLING.value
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
