"""The model of a version."""

from __future__ import annotations

import uuid
from typing import Any

from django.db import models
from django.utils import timezone


class Version(models.Model):
    """An ensemble as somebody asked for it. It never changes, so every process may keep what it has read of it."""

    id = models.UUIDField(primary_key=True, default=uuid.uuid4, editable=False)
    deployment = models.ForeignKey(
        "deployments.Deployment", on_delete=models.CASCADE, related_name="versions"
    )
    number = models.PositiveIntegerField(help_text="Counts from 1 within its deployment.")
    author = models.CharField(max_length=160, blank=True, help_text="DID of who asked for it.")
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
