"""The resources that deployments have used and freed, and the requests that they have answered."""

from django.db import models

from capabilities.models import Identity
from node.models import Node


class UsageHour(models.Model):
    """The use of one node by a deployment within an hour. The row stays when the deployment is deleted."""

    hour = models.DateTimeField(help_text="The start of the hour that is counted.")
    deployment_key = models.CharField(
        "deployment ID", max_length=64, help_text="The ID of the deployment that used the resources."
    )
    deployment_name = models.CharField(
        max_length=200, help_text="The name of the deployment that used the resources."
    )
    node = models.ForeignKey(
        Node, on_delete=models.CASCADE, related_name="+", help_text="The node whose resources were used."
    )
    owner = models.ForeignKey(
        Identity, on_delete=models.CASCADE, related_name="+", help_text="The owner of the deployment."
    )
    team = models.ForeignKey(
        "capabilities.Team",
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="+",
        help_text="The team with which the deployment was shared, if any.",
    )
    early = models.BooleanField(
        "counted early",
        default=False,
        help_text=(
            "Whether the usage was counted before that of the hour's other deployments, because the "
            "deployment was deleted."
        ),
    )
    cpu_ms = models.BigIntegerField(
        "CPU time used", default=0, help_text="The processor time that was used, in milliseconds."
    )
    cpu_held_ms = models.BigIntegerField(
        "CPU time reserved", default=0, help_text="The processor time that was reserved, in milliseconds."
    )
    ram_mib_s = models.BigIntegerField(
        "memory used", default=0, help_text="The memory that was used, in MiB times seconds."
    )
    ram_held_mib_s = models.BigIntegerField(
        "memory reserved", default=0, help_text="The memory that was reserved, in MiB times seconds."
    )
    disk_mib_s = models.BigIntegerField(
        "disk used", default=0, help_text="The disk space that was used, in MiB times seconds."
    )
    gpu_held_s = models.BigIntegerField(
        "GPU time reserved",
        default=0,
        help_text="The number of reserved GPUs times the seconds for which they were reserved.",
    )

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

    deployment_key = models.CharField(
        "deployment ID", max_length=64, db_index=True, help_text="The ID of the deployment that slept."
    )
    node = models.ForeignKey(
        Node,
        on_delete=models.CASCADE,
        related_name="+",
        help_text="The node on which the resources were freed.",
    )
    owner = models.ForeignKey(
        Identity, on_delete=models.CASCADE, related_name="+", help_text="The owner of the deployment."
    )
    team = models.ForeignKey(
        "capabilities.Team",
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="+",
        help_text="The team with which the deployment was shared, if any.",
    )
    began_at = models.DateTimeField(help_text="When the deployment went to sleep.")
    ended_at = models.DateTimeField(
        null=True,
        blank=True,
        db_index=True,
        help_text="When the sleep ended. Empty while the deployment sleeps.",
    )
    resources = models.JSONField(
        "freed resources",
        help_text="The resources that the deployment had reserved on the node before going to sleep.",
    )

    class Meta:
        verbose_name = "sleep period"

    def __str__(self) -> str:
        return f"{self.deployment_key[:8]} since {self.began_at}"


class TrafficHour(models.Model):
    """The requests that came through the site to one service within an hour, with one token or without any."""

    deployment = models.ForeignKey(
        "deployments.Deployment",
        on_delete=models.CASCADE,
        related_name="+",
        db_index=False,
        help_text="The deployment that received the requests.",
    )
    hour = models.DateTimeField(db_index=True, help_text="The start of the hour that is counted.")
    service = models.CharField(
        max_length=255, help_text="The name of the service that received the requests."
    )
    token_key = models.CharField(
        max_length=20,
        blank=True,
        help_text="The key of the service token that the requests used. Empty for requests without a token.",
    )
    requests = models.BigIntegerField(default=0, help_text="The number of requests in the hour.")
    refused = models.BigIntegerField(
        default=0, help_text="The number of responses with an HTTP status from 400 to 499."
    )
    failed = models.BigIntegerField(
        default=0, help_text="The number of requests that got an HTTP status of 500 or above, or no response."
    )
    total_s = models.FloatField(
        "total response time", default=0, help_text="The sum of all response times, in seconds."
    )
    longest_s = models.FloatField(
        "longest response time", default=0, help_text="The longest response time, in seconds."
    )

    class Meta:
        constraints = [
            models.UniqueConstraint(
                fields=["deployment", "hour", "service", "token_key"], name="traffic_counted_once"
            )
        ]

    def __str__(self) -> str:
        return f"{self.service} at {self.hour}"
