"""Dependencies that delay the placement of a deployment or an array."""

from datetime import datetime

from django.db import models

from deployments.chains.statements import Predecessor


class Wait(models.Model):
    """A dependency of one deployment or array on the end of another, which may be deleted in the meantime.

    It is `met` once the predecessor has ended with the required outcome and its results are stored. The row stays
    with the dependent, and is reset if the dependent is started after another run of the predecessor.
    """

    deployment = models.ForeignKey(
        "deployments.Deployment",
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="waits",
        help_text="The deployment that waits. Empty if an array waits.",
    )
    array = models.ForeignKey(
        "deployments.Array",
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="waits",
        help_text="The array that waits. Empty if a deployment waits.",
    )
    after = models.CharField(
        "predecessor ID",
        max_length=64,
        db_index=True,
        help_text="The ID of the deployment or array that must end first.",
    )
    name = models.CharField(
        "predecessor name",
        max_length=200,
        help_text="The name of the deployment or array that must end first.",
    )
    after_owner = models.ForeignKey(
        "capabilities.Identity",
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="+",
        verbose_name="predecessor's owner",
        help_text=(
            "The owner whose newer work of the same name replaces the predecessor. Empty if the predecessor "
            "was given by ID."
        ),
    )
    after_ended_at = models.DateTimeField(
        "predecessor ended at",
        null=True,
        blank=True,
        help_text="When the predecessor's run that last satisfied this dependency ended.",
    )
    any_end = models.BooleanField(
        "any outcome", default=False, help_text="Whether a failed predecessor satisfies the dependency, too."
    )
    path = models.TextField(
        "mount path",
        blank=True,
        help_text="The path at which the predecessor's results are mounted. Empty: the results are not mounted.",
    )
    bundle = models.CharField(
        "results digest", max_length=64, blank=True, help_text="The digest of the predecessor's results."
    )
    earlier_bundles = models.JSONField(
        "earlier results digests",
        default=list,
        blank=True,
        help_text="The digests of earlier results of the predecessor, which older versions may still mount.",
    )
    met = models.BooleanField(
        "satisfied",
        default=False,
        help_text="Whether the predecessor has ended as required and the results are stored.",
    )
    # It may be null, so that SQLite adds it without copying the table.
    refusals = models.JSONField(
        "failure reasons",
        null=True,
        blank=True,
        help_text="Why the dependency could not be satisfied. Shown only to people who see the predecessor.",
    )

    class Meta:
        verbose_name = "dependency"
        verbose_name_plural = "dependencies"
        ordering = ["pk"]
        constraints = [
            models.CheckConstraint(
                condition=models.Q(deployment=None) ^ models.Q(array=None), name="wait_of_one"
            )
        ]

    def __str__(self) -> str:
        return f"{self.name} {self.condition}"

    @property
    def condition(self) -> str:
        """The required end of the predecessor, in words."""
        return "has ended" if self.any_end else "has succeeded"

    @property
    def predecessor(self) -> Predecessor:
        """The reference to the predecessor that statements store."""
        return Predecessor(wait_id=self.pk, any_end=self.any_end)

    def is_met_by(self, key: str, ended_at: datetime | None) -> bool:
        """Return whether the dependency was met by the run with this id and end time."""
        return self.met and ended_at is not None and (self.after, self.after_ended_at) == (key, ended_at)
