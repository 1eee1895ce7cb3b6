"""Consent to other sites: where people let their work run."""

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity


class AcceptedSite(Recorded):
    """Another site on which a person lets their work run, although its owner can read their files and secrets."""

    identity = models.ForeignKey(
        Identity,
        on_delete=models.CASCADE,
        related_name="accepted_sites",
        verbose_name="person",
        help_text="The person who lets their work run on the other site.",
    )
    site = models.CharField(max_length=160, help_text="The DID of the accepted site.")
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the person accepted the site."
    )

    class Meta:
        constraints = [models.UniqueConstraint(fields=["identity", "site"], name="site_accepted_once")]

    def __str__(self) -> str:
        return f"{self.identity} accepts the site {self.site[-12:]}"


class OwnMachinesRule(Recorded):
    """A person or a team whose work is placed only on the machines of this site."""

    identity = models.OneToOneField(
        Identity,
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="own_machines_rule",
        verbose_name="person",
        help_text="The person whose work must stay on this site's machines. Empty for a team's rule.",
    )
    team = models.OneToOneField(
        "capabilities.Team",
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="own_machines_rule",
        help_text="The team whose work must stay on this site's machines. Empty for a person's rule.",
    )

    class Meta:
        constraints = [
            models.CheckConstraint(
                condition=models.Q(identity=None) ^ models.Q(team=None), name="own_machines_rule_of_one"
            )
        ]

    def __str__(self) -> str:
        return f"own machines only for {self.team or self.identity}"
