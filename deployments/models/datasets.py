"""Datasets: published volumes, their versions, and the machines that have copies."""

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity


class Dataset(Recorded):
    """The name under which a person publishes versions of a volume, and who may mount them where."""

    not_recorded = ("last_number",)

    owner = models.ForeignKey(
        Identity,
        on_delete=models.PROTECT,
        related_name="datasets",
        help_text="The person who publishes the dataset.",
    )
    name = models.CharField(
        max_length=128, help_text="The name of the dataset, unique among the owner's datasets."
    )
    team = models.ForeignKey(
        "capabilities.Team",
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="datasets",
        help_text="The team whose members may mount the dataset.",
    )
    for_site = models.BooleanField(
        "shared with the site",
        default=False,
        help_text="Whether everybody on this site may mount the dataset.",
    )
    lent_machines = models.BooleanField(
        "allowed on other sites",
        default=False,
        help_text=(
            "Whether the dataset may be copied to machines of other sites, whose owners can then read the "
            "files."
        ),
    )
    last_number = models.PositiveIntegerField(
        "last version number",
        default=0,
        editable=False,
        help_text="The highest version number so far. Numbers of withdrawn versions are not used again.",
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

    dataset = models.ForeignKey(
        Dataset,
        on_delete=models.CASCADE,
        related_name="versions",
        help_text="The dataset to which the version belongs.",
    )
    number = models.PositiveIntegerField(help_text="The number of the version within the dataset.")
    state = models.CharField(
        max_length=10,
        choices=State.choices,
        default=State.PUBLISHING,
        db_index=True,
        help_text="Whether the version is being published, is ready, has failed or was withdrawn.",
    )
    source = models.ForeignKey(
        "node.Volume",
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="+",
        verbose_name="source volume",
        help_text="The volume from which the files were copied. Empty after that volume was deleted.",
    )
    digest = models.CharField(
        max_length=64,
        blank=True,
        db_index=True,
        help_text="The digest of the archive that contains the version's files.",
    )
    size_bytes = models.BigIntegerField(
        "size",
        default=0,
        help_text="The size of the files in bytes; during publishing, the bytes read so far.",
    )
    note = models.TextField(
        blank=True, help_text="Why publishing failed, or which files of the volume were left out."
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When publishing began."
    )

    class Meta:
        ordering = ["dataset", "-number"]
        constraints = [models.UniqueConstraint(fields=["dataset", "number"], name="dataset_version_once")]

    def __str__(self) -> str:
        return f"{self.dataset.name}@{self.number}"


class DatasetCopy(models.Model):
    """A machine has fetched a version. A node of this site deletes the files once their row is gone."""

    node = models.ForeignKey(
        "node.Node",
        on_delete=models.CASCADE,
        related_name="dataset_copies",
        help_text="The node that has the copy.",
    )
    site = models.CharField(
        max_length=160,
        blank=True,
        help_text="The DID of the site that published the dataset. Empty for a dataset of this site.",
    )
    digest = models.CharField(
        max_length=64, db_index=True, help_text="The digest of the dataset version that was copied."
    )
    used_at = models.DateTimeField(
        "last used at", default=timezone.now, help_text="When a starting allocation last needed the copy."
    )

    class Meta:
        verbose_name_plural = "dataset copies"
        constraints = [models.UniqueConstraint(fields=["node", "site", "digest"], name="dataset_copy_once")]

    def __str__(self) -> str:
        return f"{self.digest[:12]} on {self.node}"
