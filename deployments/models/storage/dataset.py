"""Datasets: published volumes, their versions, and the machines that have copies."""

from __future__ import annotations

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity


class Dataset(Recorded):
    """The name under which a person publishes versions of a volume, and who may mount them where."""

    not_recorded = ("last_number",)

    owner = models.ForeignKey(Identity, on_delete=models.PROTECT, related_name="datasets")
    name = models.CharField(max_length=128)
    team = models.ForeignKey(
        "capabilities.Team",
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="datasets",
        help_text="Whose members may mount it.",
    )
    for_site = models.BooleanField(default=False, help_text="Everybody of this site may mount it.")
    lent_machines = models.BooleanField(
        default=False, help_text="It may go to machines of other sites, whose owners can read it."
    )
    last_number = models.PositiveIntegerField(
        default=0, editable=False, help_text="No number is given twice."
    )

    class Meta:
        ordering = ["name", "pk"]
        constraints = [models.UniqueConstraint(fields=["owner", "name"], name="dataset_name_once")]

    def __str__(self) -> str:
        return self.name


class DatasetVersion(models.Model):
    """The files that a volume had at one moment. The host node has their original, as a bundle.

    publishing -> ready | failed, and each of these -> withdrawn. A withdrawn one goes with its files once nothing
    mounts it. After a restore, a ready one is failed for as long as its original is missing.
    """

    class State(models.TextChoices):
        PUBLISHING = "publishing"
        READY = "ready"
        FAILED = "failed"
        WITHDRAWN = "withdrawn"

    dataset = models.ForeignKey(Dataset, on_delete=models.CASCADE, related_name="versions")
    number = models.PositiveIntegerField()
    state = models.CharField(max_length=10, choices=State.choices, default=State.PUBLISHING, db_index=True)
    source = models.ForeignKey(
        "node.Volume", null=True, blank=True, on_delete=models.SET_NULL, related_name="+"
    )
    digest = models.CharField(max_length=64, blank=True, db_index=True, help_text="That of its bundle.")
    size_bytes = models.BigIntegerField(default=0, help_text="While it is published: what has been read.")
    note = models.TextField(blank=True, help_text="Why it has failed, or what it lacks of its volume.")
    created_at = models.DateTimeField(default=timezone.now, editable=False)

    class Meta:
        ordering = ["dataset", "-number"]
        constraints = [models.UniqueConstraint(fields=["dataset", "number"], name="dataset_version_once")]

    def __str__(self) -> str:
        return f"{self.dataset.name}@{self.number}"


class DatasetCopy(models.Model):
    """A machine has fetched a version. A node of this site deletes the files once their row is gone."""

    node = models.ForeignKey("node.Node", on_delete=models.CASCADE, related_name="dataset_copies")
    site = models.CharField(
        max_length=160, blank=True, help_text="DID of the dataset's site; empty: this one."
    )
    digest = models.CharField(max_length=64, db_index=True)
    used_at = models.DateTimeField(default=timezone.now, help_text="When a start last needed it.")

    class Meta:
        verbose_name_plural = "dataset copies"
        constraints = [models.UniqueConstraint(fields=["node", "site", "digest"], name="dataset_copy_once")]

    def __str__(self) -> str:
        return f"{self.digest[:12]} on {self.node}"
