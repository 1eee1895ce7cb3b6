"""Copies of the results of running jobs, kept on the site that owns the job."""

from __future__ import annotations

from django.db import models
from django.utils import timezone

from deployments.models.allocation import Allocation


class ResultsCopy(models.Model):
    """A complete copy of the results that a job on another machine had at one moment.

    The files are a bundle in the owner's store, in the layout of a checkpoint. The row is created once the whole
    bundle has arrived, and protects it from the cleanup.
    """

    allocation = models.ForeignKey(
        Allocation,
        on_delete=models.CASCADE,
        related_name="results_copies",
        help_text="The allocation whose results were copied.",
    )
    attempt = models.PositiveIntegerField(
        help_text="The number of the attempt from which the copy was taken."
    )
    digest = models.CharField(
        max_length=64, help_text="The digest of the archive that contains the copied files."
    )
    size_bytes = models.BigIntegerField("size", help_text="The total size of the copied files, in bytes.")
    places = models.JSONField(
        "container paths",
        default=list,
        help_text='The absolute path in the container for each entry under "results" in the ensemble file.',
    )
    taken_at = models.DateTimeField(
        default=timezone.now, help_text="When the job had these results, by this site's clock."
    )

    class Meta:
        ordering = ["-taken_at", "-pk"]
        verbose_name_plural = "results copies"

    def __str__(self) -> str:
        return f"copy of the results of {self.allocation_id} at {self.taken_at}"
