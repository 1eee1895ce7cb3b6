"""The resources that a deployment has used on a node within an hour."""

from __future__ import annotations

from django.db import models

from capabilities.models import Identity
from node.models import Node


class UsageHour(models.Model):
    """The use of one node by a deployment within an hour. The row stays when the deployment is deleted."""

    hour = models.DateTimeField(help_text="Its beginning.")
    deployment_key = models.CharField(max_length=64, help_text="Id of the deployment.")
    deployment_name = models.CharField(max_length=200)
    node = models.ForeignKey(Node, on_delete=models.CASCADE, related_name="+")
    owner = models.ForeignKey(Identity, on_delete=models.CASCADE, related_name="+")
    team = models.ForeignKey(
        "capabilities.Team", null=True, blank=True, on_delete=models.SET_NULL, related_name="+"
    )
    early = models.BooleanField(
        default=False,
        help_text="Counted before the other deployments of its hour, because the deployment was deleted.",
    )
    cpu_ms = models.BigIntegerField(default=0, help_text="Processor time used.")
    cpu_held_ms = models.BigIntegerField(default=0, help_text="Processor time reserved.")
    ram_mib_s = models.BigIntegerField(default=0, help_text="Memory used, times the time.")
    ram_held_mib_s = models.BigIntegerField(default=0, help_text="Memory reserved, times the time.")
    disk_mib_s = models.BigIntegerField(default=0, help_text="Disk used, times the time.")
    gpu_held_s = models.BigIntegerField(default=0, help_text="GPUs held, times the time.")

    class Meta:
        ordering = ["hour", "deployment_key"]
        constraints = [
            models.UniqueConstraint(fields=["hour", "deployment_key", "node"], name="usage_counted_once")
        ]
        indexes = [models.Index(fields=["early", "hour"], name="usage_counted")]

    def __str__(self) -> str:
        return f"{self.deployment_name} at {self.hour}"
