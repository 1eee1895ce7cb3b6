"""The resources that deployments have used and freed, and the requests that they have answered."""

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


class Sleep(models.Model):
    """The capacity that a sleeping deployment freed on one node. The row outlives the deployment."""

    deployment_key = models.CharField(max_length=64, db_index=True, help_text="Id of the deployment.")
    node = models.ForeignKey(Node, on_delete=models.CASCADE, related_name="+")
    owner = models.ForeignKey(Identity, on_delete=models.CASCADE, related_name="+")
    team = models.ForeignKey(
        "capabilities.Team", null=True, blank=True, on_delete=models.SET_NULL, related_name="+"
    )
    began_at = models.DateTimeField()
    ended_at = models.DateTimeField(null=True, blank=True, db_index=True)
    resources = models.JSONField(help_text="The room that its instances there had reserved.")

    def __str__(self) -> str:
        return f"{self.deployment_key[:8]} since {self.began_at}"


class TrafficHour(models.Model):
    """The requests that came through the site to one service within an hour, with one token or without any."""

    deployment = models.ForeignKey(
        "deployments.Deployment", on_delete=models.CASCADE, related_name="+", db_index=False
    )
    hour = models.DateTimeField(db_index=True, help_text="Its beginning.")
    service = models.CharField(max_length=255)
    token_key = models.CharField(max_length=20, blank=True, help_text="That of the service token.")
    requests = models.BigIntegerField(default=0)
    refused = models.BigIntegerField(default=0, help_text="Answers with a status from 400 to 499.")
    failed = models.BigIntegerField(default=0, help_text="Answers with a higher status, or none.")
    total_s = models.FloatField(default=0, help_text="The sum of the times until the ends of the answers.")
    longest_s = models.FloatField(default=0)

    class Meta:
        constraints = [
            models.UniqueConstraint(
                fields=["deployment", "hour", "service", "token_key"], name="traffic_counted_once"
            )
        ]

    def __str__(self) -> str:
        return f"{self.service} at {self.hour}"
