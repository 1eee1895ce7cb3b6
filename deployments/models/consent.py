"""Consent between sites: which sites users accept, and whether this site lends its machines."""

from datetime import datetime
from uuid import UUID

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.statements import Statement
from deployments.statements.pauses import OwnerTookMachineBack, OwnerUsesGpu
from node.pages.rules.local_time import format_local_time, is_today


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


class LendingPause(Recorded):
    """A period in which the site, a machine or a GPU accepts no new work from other sites."""

    by = models.CharField(
        "paused by",
        max_length=160,
        blank=True,
        help_text="The name of the person who paused lending. Empty for an automatic pause.",
    )
    node = models.ForeignKey(
        "node.Node",
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="+",
        help_text="The node that accepts no work from other sites. Empty: all nodes of this site.",
    )
    gpu = models.CharField(
        "GPU",
        max_length=300,
        blank=True,
        default="",
        help_text="The GPU that the machine's owner is using. Empty for a pause of whole machines.",
    )
    evicts = models.BooleanField(
        "evicts running work",
        default=False,
        help_text="Whether work of other sites that is already running has to stop, too.",
    )
    until = models.DateTimeField(
        null=True, blank=True, help_text="When the pause ends. Empty: when somebody resumes lending."
    )
    created_at = models.DateTimeField(default=timezone.now, editable=False, help_text="When the pause began.")

    def __str__(self) -> str:
        return "a GPU in use by its owner" if self.gpu else f"lending paused by {self.by}"

    def covers(self, node_id: UUID) -> bool:
        """Return whether the pause applies to a machine, or to one of its GPUs."""
        return self.node_id in (None, node_id)

    def explain_eviction(self, machine: str, now: datetime) -> Statement:
        """Return why guests leave the machine, and when they may return."""
        if self.gpu:
            return OwnerUsesGpu(machine, NUMBERS.gpu_reclaim_quiet_s)
        shows_date = self.until is not None and not is_today(self.until, now)
        return OwnerTookMachineBack(machine, self.until, shows_date)

    def describe(self, machine: str, now: datetime) -> str:
        """Describe the reason and the end time of the pause, for other sites."""
        if self.gpu or self.evicts:
            return self.explain_eviction(machine, now).describe()
        end = f" until {format_local_time(self.until, now)}" if self.until else ""
        return f"the owner of this machine has paused lending{end}"
