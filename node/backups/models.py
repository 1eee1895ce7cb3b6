"""The site's backup repository, its snapshots, and the runs that create and verify them."""

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity


class BackupRepository(Recorded):
    """The restic repository and the schedule of the site's backups. A site has at most one row.

    Only the host node has the site's key, so worker nodes cannot read `sealed`.
    """

    not_recorded = ("backup_at", "proof_at", "proofs")

    address = models.CharField(
        max_length=500,
        help_text="The location of the repository in restic's notation: a folder, s3:... or sftp:...",
    )
    sealed = models.BinaryField(
        "encrypted credentials",
        help_text="The repository's password and credentials, encrypted with the site's key.",
    )
    restic_id = models.CharField(
        "restic ID", max_length=64, help_text="The ID that restic gave the repository."
    )
    schedule = models.CharField(
        max_length=200,
        blank=True,
        help_text="When backups run, as a cron expression with five fields. Empty: only on request.",
    )
    time_zone = models.CharField(
        max_length=64, default="UTC", help_text="The IANA time zone of the schedule."
    )
    keep_daily = models.PositiveSmallIntegerField(
        "daily backups kept", default=7, help_text="How many daily backups are kept."
    )
    keep_weekly = models.PositiveSmallIntegerField(
        "weekly backups kept", default=4, help_text="How many weekly backups are kept."
    )
    keep_monthly = models.PositiveSmallIntegerField(
        "monthly backups kept", default=6, help_text="How many monthly backups are kept."
    )
    backup_at = models.DateTimeField(
        "next backup at", null=True, blank=True, help_text="When the next scheduled backup is due."
    )
    proof_at = models.DateTimeField(
        "next verification at",
        null=True,
        blank=True,
        help_text="When the next verification of the repository is due.",
    )
    proofs = models.PositiveIntegerField(
        "verifications passed",
        default=0,
        help_text="How many verifications have passed. The count selects which part of the data the next one reads.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the repository was set up."
    )

    class Meta:
        verbose_name_plural = "backup repositories"

    def __str__(self) -> str:
        return "the repository of this site's backups"


class BackupRun(Recorded):
    """A backup of the site with all its volumes, or a verification run.

    wanted -> running -> done | failed. If its worker exits, a run stays `running` and the next worker resumes it.
    """

    class Kind(models.TextChoices):
        BACKUP = "backup"
        PROOF = "proof"

    class State(models.TextChoices):
        WANTED = "wanted"
        RUNNING = "running"
        DONE = "done"
        FAILED = "failed"

    kind = models.CharField(
        max_length=8,
        choices=Kind.choices,
        help_text="Whether the run makes a backup or verifies the repository (proof).",
    )
    state = models.CharField(
        max_length=8,
        choices=State.choices,
        default=State.WANTED,
        help_text="Whether the run waits for a worker (wanted), is running, is done or has failed.",
    )
    scheduled = models.BooleanField(
        default=False, help_text="Whether the schedule started the run, rather than a person."
    )
    tries = models.PositiveSmallIntegerField(default=0, help_text="How often a worker has started the run.")
    summary = models.TextField(
        blank=True, help_text="The current step of the run, or the result once the run has ended."
    )
    faults = models.TextField("errors", blank=True, help_text="The errors of the run, one per line.")
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the run was requested."
    )
    ended_at = models.DateTimeField(
        null=True, blank=True, help_text="When the run ended. Empty while the run is waiting or running."
    )

    class Meta:
        ordering = ["-pk"]
        constraints = [
            models.UniqueConstraint(
                fields=["kind"], condition=models.Q(ended_at=None), name="one_open_backup_run"
            )
        ]

    def __str__(self) -> str:
        return f"{self.kind} {self.pk}"


class Snapshot(models.Model):
    """A backup of the site or of one volume. It outlives the volume, until the retention rules delete it."""

    class Reason(models.TextChoices):
        SCHEDULE = "schedule", "with the site"
        REQUEST = "request", "on request"
        CHANGE = "change", "before a change"

    restic_id = models.CharField(
        "restic ID",
        max_length=64,
        unique=True,
        help_text="The snapshot's ID in restic, in full or shortened.",
    )
    root = models.CharField(
        "top folder",
        max_length=255,
        help_text="The name of the folder in the snapshot that contains all files.",
    )
    reason = models.CharField(
        max_length=16,
        choices=Reason.choices,
        help_text="Why the snapshot was made: with a backup of the site, on request, or before a change.",
    )
    volume = models.ForeignKey(
        "node.Volume",
        on_delete=models.SET_NULL,
        null=True,
        blank=True,
        related_name="snapshots",
        help_text="The volume that was backed up. Empty for a snapshot of the site or of a deleted volume.",
    )
    node = models.ForeignKey(
        "node.Node",
        on_delete=models.SET_NULL,
        null=True,
        blank=True,
        related_name="+",
        help_text="The node on which the volume was stored.",
    )
    owner = models.ForeignKey(
        Identity,
        on_delete=models.SET_NULL,
        null=True,
        blank=True,
        related_name="+",
        help_text="The owner of the volume that was backed up.",
    )
    folder = models.CharField(
        "owner's folder",
        max_length=64,
        blank=True,
        help_text="The name of the folder in which the node keeps the volumes of this owner.",
    )
    name = models.CharField(
        "volume name",
        max_length=128,
        blank=True,
        help_text="The name of the volume that was backed up. Empty for a snapshot of the site.",
    )
    files = models.BigIntegerField(
        null=True, blank=True, help_text="The number of files in the snapshot, if known."
    )
    size_bytes = models.BigIntegerField(
        "size", null=True, blank=True, help_text="The total size of the files in bytes, if known."
    )
    used_bytes = models.BigIntegerField(
        "disk used",
        null=True,
        blank=True,
        help_text="The disk space that the volume used in bytes, if known. Holes in sparse files use none.",
    )
    added_bytes = models.BigIntegerField(
        "size added",
        null=True,
        blank=True,
        help_text="By how many bytes the snapshot made the repository grow.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the snapshot was made."
    )
    incomplete = models.TextField(
        "incomplete because",
        blank=True,
        default="",
        db_default="",
        help_text="Why the snapshot lacks an up-to-date database dump. Empty for a complete snapshot.",
    )
    proved_at = models.DateTimeField(
        "verified at",
        null=True,
        blank=True,
        help_text="When a verification last restored the snapshot as a test.",
    )

    class Meta:
        ordering = ["-created_at", "-pk"]
        # For the backups of one volume, also of a deleted one.
        indexes = [models.Index(fields=["folder", "name", "-created_at"], name="snapshots_of_volume")]

    def __str__(self) -> str:
        return f"{self.name or 'the site'} at {self.created_at:%Y-%m-%d %H:%M}"

    @property
    def disk_bytes(self) -> int:
        """The disk space that the restored volume needs; 0 if unknown."""
        return min((size for size in (self.size_bytes, self.used_bytes) if size is not None), default=0)
