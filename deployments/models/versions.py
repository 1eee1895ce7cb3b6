"""The versions of deployments."""

import uuid
from typing import Any

from django.db import models
from django.utils import timezone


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
