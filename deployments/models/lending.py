"""Pauses in the lending of this site's machines."""

from datetime import datetime
from uuid import UUID

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.config.numbers import NUMBERS
from capabilities.rules.statements import Statement
from deployments.statements.pauses import OwnerTookMachineBack, OwnerUsesGpu
from node.pages.rules.local_time import format_local_time, is_today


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
