"""The site's backup repository, its snapshots, and the runs that create and verify them."""

from __future__ import annotations

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity


class BackupRepository(Recorded):
    """The place and the times of the site's backups. A site has at most one row.

    Only the host node has the site's key, so worker nodes cannot read `sealed`.
    """

    not_recorded = ("backup_at", "proof_at", "proofs")

    address = models.CharField(max_length=500, help_text="A folder, s3:.. or sftp:.., as restic writes it.")
    sealed = models.BinaryField(help_text="Its key and credentials, encrypted under the site's key.")
    restic_id = models.CharField(max_length=64, help_text="The id that restic gave the repository.")
    schedule = models.CharField(
        max_length=200, blank=True, help_text="Cron's five fields; empty: on request."
    )
    time_zone = models.CharField(max_length=64, default="UTC")
    keep_daily = models.PositiveSmallIntegerField(default=7)
    keep_weekly = models.PositiveSmallIntegerField(default=4)
    keep_monthly = models.PositiveSmallIntegerField(default=6)
    backup_at = models.DateTimeField(null=True, blank=True, help_text="The next backup is due then.")
    proof_at = models.DateTimeField(null=True, blank=True, help_text="The next proof is due then.")
    proofs = models.PositiveIntegerField(default=0, help_text="Proofs that passed; each reads other data.")
    created_at = models.DateTimeField(default=timezone.now, editable=False)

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

    kind = models.CharField(max_length=8, choices=Kind.choices)
    state = models.CharField(max_length=8, choices=State.choices, default=State.WANTED)
    scheduled = models.BooleanField(default=False)
    tries = models.PositiveSmallIntegerField(default=0, help_text="How often a worker has begun it.")
    summary = models.TextField(blank=True, help_text="Its present step, or its result.")
    faults = models.TextField(blank=True, help_text="Its faults, one a line.")
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    ended_at = models.DateTimeField(null=True, blank=True)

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
    """The files of the site, or of one volume, at one time. It outlives its volume, until the keep rules drop it."""

    class Reason(models.TextChoices):
        SCHEDULE = "schedule", "with the site"
        REQUEST = "request", "on request"
        CHANGE = "change", "before a change"

    restic_id = models.CharField(
        max_length=64, unique=True, help_text="Its id in restic, or the beginning of it."
    )
    root = models.CharField(
        max_length=255, help_text="The name of the folder at its top, which holds all files."
    )
    reason = models.CharField(max_length=16, choices=Reason.choices)
    volume = models.ForeignKey(
        "node.Volume", on_delete=models.SET_NULL, null=True, blank=True, related_name="snapshots"
    )
    node = models.ForeignKey("node.Node", on_delete=models.SET_NULL, null=True, blank=True, related_name="+")
    owner = models.ForeignKey(Identity, on_delete=models.SET_NULL, null=True, blank=True, related_name="+")
    folder = models.CharField(max_length=64, blank=True, help_text="The folder of the owner's volumes.")
    name = models.CharField(max_length=128, blank=True, help_text="The volume's name; empty for the site.")
    files = models.BigIntegerField(null=True, blank=True)
    size_bytes = models.BigIntegerField(null=True, blank=True, help_text="The size of its files, if known.")
    used_bytes = models.BigIntegerField(
        null=True, blank=True, help_text="The disk that the volume took, if known. Holes take none."
    )
    added_bytes = models.BigIntegerField(null=True, blank=True, help_text="The repository grew by this.")
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    incomplete = models.TextField(
        blank=True, default="", db_default="", help_text="Why it has no dump of the latest writes."
    )
    proved_at = models.DateTimeField(null=True, blank=True, help_text="A proof restored it then.")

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
