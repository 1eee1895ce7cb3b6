"""The waits of a deployment or an array that asks for no place yet."""

from __future__ import annotations

from django.db import models


class Wait(models.Model):
    """One deployment or array waits for the end of another one, which may be deleted meanwhile.

    It is `met` once that has ended as it should, and its results are stored. The rows stay with who has waited.
    """

    deployment = models.ForeignKey(
        "deployments.Deployment", null=True, blank=True, on_delete=models.CASCADE, related_name="waits"
    )
    array = models.ForeignKey(
        "deployments.Array", null=True, blank=True, on_delete=models.CASCADE, related_name="waits"
    )
    after = models.CharField(max_length=64, db_index=True, help_text="The id of a deployment or an array.")
    name = models.CharField(max_length=200, help_text="The name of that one.")
    any_end = models.BooleanField(default=False, help_text="That one need not succeed.")
    path = models.TextField(blank=True, help_text="Where its results are mounted; empty: nowhere.")
    bundle = models.CharField(max_length=64, blank=True, help_text="The digest of these results.")
    met = models.BooleanField(default=False)

    class Meta:
        ordering = ["pk"]
        constraints = [
            models.CheckConstraint(
                condition=models.Q(deployment=None) ^ models.Q(array=None), name="wait_of_one"
            )
        ]

    def __str__(self) -> str:
        return f"{self.name} {'has ended' if self.any_end else 'has succeeded'}"
