"""Secrets, and the sealed record of those that an allocation has had."""

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity, Team
from capabilities.people.naming import make_owner_key
from deployments.models.allocation import Allocation


class Secret(Recorded):
    """A named value of a person or of a team. Containers get it; people can read it only if the site generated it."""

    class Origin(models.TextChoices):
        """Where a value came from. Releases before 0.5 did not record that."""

        UNKNOWN = "unknown"
        PERSON = "person"
        GENERATED = "generated"

    name = models.CharField(max_length=100, help_text="The name by which ensemble files refer to the secret.")
    owner = models.ForeignKey(
        Identity,
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="secrets",
        help_text="The person who owns the secret. Empty for a team's secret.",
    )
    team = models.ForeignKey(
        Team,
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="secrets",
        help_text="The team that owns the secret. Empty for a person's secret.",
    )
    sealed = models.BinaryField(
        "encrypted value",
        help_text=(
            "The value, and the seed from which placeholders for the value are derived, encrypted with the "
            "site's key."
        ),
    )
    origin = models.CharField(
        max_length=9,
        choices=Origin.choices,
        default=Origin.UNKNOWN.value,
        db_default=Origin.UNKNOWN.value,
        editable=False,
        help_text=(
            "Whether a person set the current value or the site generated the value. Unknown for values "
            "from before release 0.5."
        ),
    )
    changed_by = models.ForeignKey(
        Identity,
        null=True,
        blank=True,
        editable=False,
        on_delete=models.SET_NULL,
        related_name="+",
        help_text="The person who last set the value.",
    )
    changed_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the value was last set."
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the secret was created."
    )

    class Meta:
        ordering = ["name", "pk"]
        constraints = [
            models.UniqueConstraint(fields=["owner", "name"], name="secret_once_per_person"),
            models.UniqueConstraint(fields=["team", "name"], name="secret_once_per_team"),
            models.CheckConstraint(
                condition=models.Q(owner=None, team__isnull=False) | models.Q(owner__isnull=False, team=None),
                name="secret_of_one",
            ),
        ]

    def __str__(self) -> str:
        return self.name

    @property
    def owner_key(self) -> str:
        """The key of the owning person or team, as stored in `name_owners`."""
        return make_owner_key(self.team or self.owner)

    @property
    def full_name(self) -> str:
        """The unambiguous name of the secret. A team's secret is prefixed with the team."""
        return f"{self.team}/{self.name}" if self.team else self.name


class AllocationSecrets(models.Model):
    """The secrets of all attempts of an allocation, encrypted for the node that redacts them from its log."""

    allocation = models.OneToOneField(
        Allocation,
        primary_key=True,
        on_delete=models.CASCADE,
        related_name="had_secrets",
        help_text="The allocation that received the secrets.",
    )
    sealed = models.BinaryField(
        "encrypted values",
        help_text=(
            "The encrypted values of the secrets of all attempts, which the node removes from the "
            "allocation's log."
        ),
    )
    given = models.BinaryField(
        "encrypted values of the last start",
        default=b"",
        help_text=(
            "The values of the secrets at the allocation's last start, encrypted for the site that owns the "
            "deployment."
        ),
    )

    class Meta:
        verbose_name = "allocation secrets"
        verbose_name_plural = "allocation secrets"

    def __str__(self) -> str:
        return f"secrets of {self.allocation_id}"
