"""The summaries of the metrics in stored results."""

from django.db import models

from deployments.models.results_version import ResultsVersion


class MetricsSummary(models.Model):
    """The metrics of one version of a job's results, so that a comparison need not open them again.

    The row goes with the version, or with its files. `deployments.comparisons.rules.summary` has the formats.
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
