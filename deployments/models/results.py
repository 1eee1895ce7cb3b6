"""The stored versions of the results of jobs, and the summaries of their metrics."""

from django.db import models
from django.utils import timezone

from deployments.models.allocation import Allocation
from deployments.results.rules.descriptions import AttemptResults, parse_omissions


class ResultsVersion(models.Model):
    """The results that a job had at one moment: at the end of an attempt, or when its site copied them.

    The files are a bundle in the owner's store, which the row protects from the cleanup. A worker node creates the row
    of its own attempt, so the host node may not have the bundle yet.
    `deployments.results.rules.descriptions` has the layout.
    """

    allocation = models.ForeignKey(
        Allocation,
        on_delete=models.CASCADE,
        related_name="results_versions",
        help_text="The allocation that wrote the results.",
    )
    attempt = models.PositiveIntegerField(help_text="The number of the attempt that wrote the results.")
    is_final = models.BooleanField(
        "final",
        default=False,
        help_text="The attempt had ended. Otherwise this is a copy from while the job ran.",
    )
    digest = models.CharField(
        max_length=64,
        blank=True,
        help_text="The digest of the bundle with the files. Empty if none are stored.",
    )
    size_bytes = models.BigIntegerField("size", help_text="The total size of the files, in bytes.")
    paths = models.JSONField(default=list, help_text='The entries under "results" in the ensemble file.')
    places = models.JSONField(
        "container paths",
        default=list,
        help_text="The absolute path in the container for each of the paths. Empty where the job wrote nothing.",
    )
    omissions = models.JSONField(
        default=list, help_text="The missing parts of the results, each with a kind, a path and a sentence."
    )
    taken_at = models.DateTimeField(
        default=timezone.now, help_text="When the job had these results, by this site's clock."
    )
    fetched_at = models.DateTimeField(
        null=True,
        blank=True,
        help_text="When the owner had all files: the person, or the site of a guest. Empty until then.",
    )
    is_collected = models.BooleanField(
        "collected",
        default=False,
        db_default=False,
        help_text="The host node has the files, and the machine that ran the job may free them.",
    )
    is_superseded = models.BooleanField(
        "superseded",
        default=False,
        db_default=False,
        help_text="A later attempt has continued these results, or has replaced them after an automatic restart.",
    )

    class Meta:
        # The results at the end of an attempt are newer than any copy of that attempt.
        ordering = ["-attempt", "-is_final", "-taken_at", "-pk"]
        constraints = [
            models.UniqueConstraint(
                fields=["allocation", "attempt"],
                condition=models.Q(is_final=True),
                name="one_final_results_version_per_attempt",
            )
        ]

    def __str__(self) -> str:
        return f"results of {self.allocation_id} at {self.taken_at}"

    @property
    def record(self) -> AttemptResults:
        """The contents and the omissions, as the timeline and other sites get them."""
        omissions = parse_omissions([omission["text"] for omission in self.omissions], self.omissions)
        return AttemptResults(self.size_bytes, tuple(self.places), omissions, self.attempt, tuple(self.paths))

    @property
    def place_by_path(self) -> dict[str, str]:
        """The absolute path for each entry of `results` at which the job wrote something."""
        return {path: place for path, place in zip(self.paths, self.places, strict=False) if place}


class MetricsSummary(models.Model):
    """The metrics of one version of a job's results, so that a comparison need not open them again.

    The row goes with the version, or with its files. `deployments.comparisons.rules` has the formats.
    """

    version = models.OneToOneField(
        ResultsVersion,
        primary_key=True,
        on_delete=models.CASCADE,
        related_name="+",
        help_text="The results that were read.",
    )
    revision = models.CharField(
        max_length=128,
        help_text="A hash of the release, the results' digest, and the job's attempt and status.",
    )
    figures = models.JSONField(help_text="The last, the lowest and the highest value of each metric.")
    notes = models.JSONField(help_text="Sentences about the parts of the metrics files that were left out.")
    # Long columns are the last ones: SQLite reads a row up to the last column that a query asks for.
    curves = models.JSONField(help_text="Some points of each metric, for charts.")

    class Meta:
        verbose_name_plural = "metrics summaries"

    def __str__(self) -> str:
        return f"metrics of results {self.version_id}"
