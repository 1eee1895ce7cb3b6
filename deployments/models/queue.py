"""The fair-share groups of the queue."""

from django.db import models

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity


class QueueGroup(Recorded):
    """The queue weight and past usage of a team, or of a person's deployments outside any team.

    The amounts are those of `UsageHour`. They decay with a half-life of one week, up to `counted_to`.
    """

    not_recorded = ("cpu_held_ms", "ram_held_mib_s", "gpu_held_s", "counted_to")

    identity = models.OneToOneField(
        Identity,
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="queue_group",
        verbose_name="person",
        help_text="The person whose deployments outside teams form the group. Empty for a team's group.",
    )
    team = models.OneToOneField(
        "capabilities.Team",
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="queue_group",
        help_text="The team whose deployments form the group. Empty for a person's group.",
    )
    weight = models.FloatField(
        db_column="share",
        default=1.0,
        help_text="How much of the site's capacity the group is entitled to, relative to the other groups.",
    )
    cpu_held_ms = models.FloatField(
        "recent CPU time",
        default=0.0,
        editable=False,
        help_text="The processor time that the group has reserved, in milliseconds. Older use counts less.",
    )
    ram_held_mib_s = models.FloatField(
        "recent memory use",
        default=0.0,
        editable=False,
        help_text="The memory that the group has reserved, in MiB times seconds. Older use counts less.",
    )
    gpu_held_s = models.FloatField(
        "recent GPU time",
        default=0.0,
        editable=False,
        help_text="The GPU time that the group has reserved, in seconds. Older use counts less.",
    )
    counted_to = models.DateTimeField(
        "counted until",
        null=True,
        blank=True,
        editable=False,
        help_text="The time up to which the group's usage has been added up.",
    )

    class Meta:
        constraints = [
            models.CheckConstraint(
                condition=models.Q(identity=None) ^ models.Q(team=None), name="queue_group_of_one"
            ),
            models.CheckConstraint(condition=models.Q(weight__gt=0), name="queue_share_positive"),
        ]

    def __str__(self) -> str:
        return str(self.team or self.identity)
