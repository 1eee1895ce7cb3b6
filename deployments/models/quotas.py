"""The limits on what one account may use."""

from django.db import models

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity


class Quota(Recorded):
    """How much one account may use at the same time. Empty: the limit for everybody applies; -1: unlimited."""

    not_recorded = ("updated_at",)

    identity = models.OneToOneField(
        Identity,
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="quota",
        verbose_name="person",
        help_text="The person to whom the quota applies. Empty for the default quota.",
    )
    everybody = models.BooleanField(
        "default quota",
        default=False,
        editable=False,
        help_text="Whether this is the default quota, which applies where a person has no limit of their own.",
    )
    deployments = models.BigIntegerField(
        null=True,
        blank=True,
        help_text="The largest number of unfinished deployments. Empty: the default; -1: unlimited.",
    )
    cpu_centicores = models.BigIntegerField(
        "CPU",
        null=True,
        blank=True,
        help_text=(
            "The most processor capacity at one time, in hundredths of a core. Empty: the default; -1: "
            "unlimited."
        ),
    )
    ram_bytes = models.BigIntegerField(
        "memory",
        null=True,
        blank=True,
        help_text="The most memory at one time, in bytes. Empty: the default; -1: unlimited.",
    )
    disk_bytes = models.BigIntegerField(
        "disk",
        null=True,
        blank=True,
        help_text="The most disk space at one time, in bytes. Empty: the default; -1: unlimited.",
    )
    gpus = models.BigIntegerField(
        "GPUs",
        null=True,
        blank=True,
        help_text="The largest number of GPUs at one time. Empty: the default; -1: unlimited.",
    )
    running_time_s = models.BigIntegerField(
        "running time",
        null=True,
        blank=True,
        help_text="The longest time that one deployment may run, in seconds. Empty: the default; -1: unlimited.",
    )
    updated_at = models.DateTimeField(auto_now=True, help_text="When the quota was last changed.")

    class Meta:
        constraints = [
            models.UniqueConstraint(
                fields=["everybody"], condition=models.Q(everybody=True), name="one_quota_for_everybody"
            )
        ]

    def __str__(self) -> str:
        return f"quota of {self.identity or 'everybody'}"
