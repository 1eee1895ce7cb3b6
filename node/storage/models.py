"""Rows of the site's storage, and of the files in it."""

from __future__ import annotations

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded


class SiteStorage(Recorded):
    """A folder or a bucket with files of the site. Without a current row, new files stay in the home.

    current -> former -> deleted, when its last file has moved. A former one may become current again.
    Worker nodes lack the site's key, so they cannot read `sealed`.
    """

    not_recorded = ("filled", "progress", "fault", "tended_at", "compared_at")

    address = models.CharField(max_length=500, unique=True, help_text="A folder, or s3:https://HOST/BUCKET.")
    folder = models.CharField(max_length=40, help_text="The site touches only this folder below the address.")
    sealed = models.BinaryField(help_text="Its credentials, encrypted under the site's key.")
    current = models.BooleanField(default=False, help_text="New files go there.")
    filled = models.BooleanField(default=False, help_text="It has got all files that the home had.")
    progress = models.CharField(max_length=200, blank=True, help_text="The present step of the move.")
    fault = models.TextField(blank=True, help_text="Why the last turn of the worker failed.")
    tended_at = models.DateTimeField(
        null=True, blank=True, help_text="The last look for files that it lacks."
    )
    compared_at = models.DateTimeField(null=True, blank=True, help_text="The last comparison with its rows.")

    class Meta:
        constraints = [
            models.UniqueConstraint(
                fields=["current"], condition=models.Q(current=True), name="one_current_storage"
            )
        ]

    def __str__(self) -> str:
        return f"the storage {self.address}"


class StoredFile(models.Model):
    """An object in a storage. The rows answer what is there, so only reads and writes wait for the storage.

    writing -> stored -> dropped; writing -> dropped. A worker deletes the object of a dropped row, and then the row.
    """

    class State(models.TextChoices):
        WRITING = "writing"
        STORED = "stored"
        DROPPED = "dropped"

    storage = models.ForeignKey(SiteStorage, on_delete=models.PROTECT, related_name="files")
    group = models.CharField(
        max_length=200, help_text="An owner's uploads or datasets, a deployment, or templates."
    )
    name = models.CharField(max_length=800)
    token = models.CharField(max_length=16, help_text="The end of the object's name.")
    state = models.CharField(max_length=8, choices=State.choices, default=State.WRITING)
    size_bytes = models.PositiveBigIntegerField()
    modified_ns = models.BigIntegerField(default=0, help_text="The time of its content.")
    digest = models.CharField(max_length=64, blank=True, help_text="The hash of a template's files.")
    used_at = models.DateTimeField(default=timezone.now)

    class Meta:
        indexes = [
            models.Index(fields=["group", "name"], name="stored_file_name"),
            models.Index(fields=["state"], condition=~models.Q(state="stored"), name="stored_file_unsettled"),
        ]

    def __str__(self) -> str:
        return f"{self.group}/{self.name}"
