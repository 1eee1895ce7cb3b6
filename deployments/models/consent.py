"""The choices about other owners: which of them people accept, and whether this site lends to them."""

from __future__ import annotations

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity


class AcceptedSite(Recorded):
    """Another site on which a person lets their work run, although its owner can read their files and secrets."""

    identity = models.ForeignKey(Identity, on_delete=models.CASCADE, related_name="accepted_sites")
    site = models.CharField(max_length=160, help_text="DID of the site.")
    created_at = models.DateTimeField(default=timezone.now, editable=False)

    class Meta:
        constraints = [models.UniqueConstraint(fields=["identity", "site"], name="site_accepted_once")]

    def __str__(self) -> str:
        return f"{self.identity} accepts the site {self.site[-12:]}"


class OwnMachinesRule(Recorded):
    """A person or a team whose work is placed only on the machines of this site."""

    identity = models.OneToOneField(
        Identity, null=True, blank=True, on_delete=models.CASCADE, related_name="own_machines_rule"
    )
    team = models.OneToOneField(
        "capabilities.Team", null=True, blank=True, on_delete=models.CASCADE, related_name="own_machines_rule"
    )

    class Meta:
        constraints = [
            models.CheckConstraint(
                condition=models.Q(identity=None) ^ models.Q(team=None), name="own_machines_rule_of_one"
            )
        ]

    def __str__(self) -> str:
        return f"own machines only for {self.team or self.identity}"


class LendingPause(Recorded):
    """While a row exists, the machines of this site take no new work from other sites."""

    by = models.CharField(max_length=160, help_text="The name of the person who paused.")
    created_at = models.DateTimeField(default=timezone.now, editable=False)

    def __str__(self) -> str:
        return f"lending paused by {self.by}"
