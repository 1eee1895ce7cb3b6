"""The backup settings of volumes."""

from django.db import models

from node.backups.models import Snapshot


class VolumeBackup(models.Model):
    """A volume's backup settings and requests, and how its last backup ended. Snapshots have their own rows."""

    volume = models.OneToOneField(
        "node.Volume",
        on_delete=models.CASCADE,
        related_name="backup",
        help_text="The volume to which the backup settings apply.",
    )
    left_out = models.BooleanField(
        "excluded", default=False, help_text="Whether the site's backups skip the volume."
    )
    asked_at = models.DateTimeField(
        "requested at",
        null=True,
        blank=True,
        db_index=True,
        help_text="When a backup of the volume was requested. Only a backup that begins later satisfies the request.",
    )
    reason = models.CharField(
        max_length=16,
        blank=True,
        choices=Snapshot.Reason.choices,
        help_text="Why the pending backup was requested: by a person (request), or before a change (change).",
    )
    ended_at = models.DateTimeField(
        "last backup ended at", null=True, blank=True, help_text="When the last backup of the volume ended."
    )
    fault = models.TextField(
        "last error", blank=True, help_text="Why the last backup of the volume failed. Empty after a success."
    )

    class Meta:
        ordering = ["pk"]

    def __str__(self) -> str:
        return f"backups of {self.volume}"
