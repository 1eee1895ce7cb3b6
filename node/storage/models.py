"""Rows of the site's storage, and of the files in it."""

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded


class SiteStorage(Recorded):
    """A folder or a bucket with files of the site. Without a current row, new files stay in the home.

    current -> former -> deleted, when its last file has moved. A former one may become current again.
    Worker nodes lack the site's key, so they cannot read `sealed`.
    """

    not_recorded = ("filled", "progress", "fault", "tended_at", "compared_at")

    address = models.CharField(
        max_length=500,
        unique=True,
        help_text="The location of the storage: a folder, or s3:https://HOST/BUCKET.",
    )
    folder = models.CharField(
        max_length=40, help_text="The only folder below the address that this site reads and writes."
    )
    sealed = models.BinaryField(
        "encrypted credentials", help_text="The credentials for the storage, encrypted with the site's key."
    )
    current = models.BooleanField(default=False, help_text="Whether new files are written to this storage.")
    filled = models.BooleanField(
        "upload complete",
        default=False,
        help_text="Whether all files from the site's home folder have been copied to the storage.",
    )
    progress = models.CharField(
        max_length=200, blank=True, help_text="The current step of moving files to or from the storage."
    )
    fault = models.TextField(
        "last error", blank=True, help_text="Why the last maintenance run on the storage failed."
    )
    tended_at = models.DateTimeField(
        "last maintenance at",
        null=True,
        blank=True,
        help_text="When a worker last looked for files that are missing from the storage.",
    )
    compared_at = models.DateTimeField(
        "last compared at",
        null=True,
        blank=True,
        help_text="When a worker last compared the storage's contents with the database.",
    )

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

    storage = models.ForeignKey(
        SiteStorage,
        on_delete=models.PROTECT,
        related_name="files",
        help_text="The storage that contains the file.",
    )
    group = models.CharField(
        max_length=200,
        help_text=(
            "The collection to which the file belongs: an owner's uploads or datasets, a deployment, or the "
            "templates."
        ),
    )
    name = models.CharField(max_length=800, help_text="The name of the file within the group.")
    token = models.CharField(
        "name suffix",
        max_length=16,
        help_text="The suffix of the object's name in the storage, which distinguishes uploads of the same file.",
    )
    state = models.CharField(
        max_length=8,
        choices=State.choices,
        default=State.WRITING,
        help_text="Whether the file is being written, is stored, or waits for deletion (dropped).",
    )
    size_bytes = models.PositiveBigIntegerField("size", help_text="The size of the file in bytes.")
    modified_ns = models.BigIntegerField(
        "modification time",
        default=0,
        help_text="When the file's content was last modified, in nanoseconds since 1970.",
    )
    digest = models.CharField(
        max_length=64, blank=True, help_text="For a template: the hash of the template's files."
    )
    used_at = models.DateTimeField(
        "last used at", default=timezone.now, help_text="When the file was last used."
    )

    class Meta:
        indexes = [
            models.Index(fields=["group", "name"], name="stored_file_name"),
            models.Index(fields=["state"], condition=~models.Q(state="stored"), name="stored_file_unsettled"),
        ]

    def __str__(self) -> str:
        return f"{self.group}/{self.name}"
