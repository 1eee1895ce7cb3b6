"""The groups whose deployments take turns in the queue."""

from __future__ import annotations

from django.db import models

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity


class QueueGroup(Recorded):
    """A team, or a person whose deployments belong to no team: its weight, and what it has used.

    The amounts are those of `UsageHour`. What was used a week before `counted_to` counts half.
    """

    not_recorded = ("cpu_held_ms", "ram_held_mib_s", "gpu_held_s", "counted_to")

    identity = models.OneToOneField(
        Identity, null=True, blank=True, on_delete=models.CASCADE, related_name="queue_group"
    )
    team = models.OneToOneField(
        "capabilities.Team", null=True, blank=True, on_delete=models.CASCADE, related_name="queue_group"
    )
    weight = models.FloatField(
        db_column="share", default=1.0, help_text="How much it may use, compared with the other groups."
    )
    cpu_held_ms = models.FloatField(default=0.0, editable=False)
    ram_held_mib_s = models.FloatField(default=0.0, editable=False)
    gpu_held_s = models.FloatField(default=0.0, editable=False)
    counted_to = models.DateTimeField(null=True, blank=True, editable=False)

    class Meta:
        constraints = [
            models.CheckConstraint(
                condition=models.Q(identity=None) ^ models.Q(team=None), name="queue_group_of_one"
            ),
            models.CheckConstraint(condition=models.Q(weight__gt=0), name="queue_share_positive"),
        ]

    def __str__(self) -> str:
        return str(self.team or self.identity)
