"""The use of a job in the REST API."""

from rest_framework import serializers

from deployments.jobs.rules.use import ByteUse, GpuUse, JobUse
from node.profile.rules.money import Money


class ByteUseSerializer(serializers.Serializer[ByteUse]):
    """The bytes in use, and their limit."""

    used_bytes = serializers.IntegerField()
    limit_bytes = serializers.IntegerField(allow_null=True, help_text="Null if there is no fixed limit.")


class JobGpuUseSerializer(serializers.Serializer[GpuUse]):
    """The use of one GPU. A figure is null if the driver does not report it."""

    index = serializers.IntegerField(allow_null=True)
    model = serializers.CharField(allow_blank=True)
    busy_percent = serializers.FloatField(allow_null=True)
    memory = ByteUseSerializer(allow_null=True)
    includes_other_programs = serializers.BooleanField(
        help_text="Whether `memory` counts all programs on the GPU."
    )


class JobCostSerializer(serializers.Serializer[Money]):
    """The cost in one currency."""

    amount = serializers.SerializerMethodField()
    currency = serializers.CharField()
    words = serializers.CharField(help_text="The rounded amount with its currency.")

    def get_amount(self, money: Money) -> str:
        """Return the exact amount as a decimal number."""
        return money.document()["amount"]


class JobUseSerializer(serializers.Serializer[JobUse]):
    """The current use of an allocation. A figure is null without a recent sample."""

    gpus = JobGpuUseSerializer(many=True)
    memory = ByteUseSerializer(allow_null=True)
    disk = ByteUseSerializer(allow_null=True)
    cost = JobCostSerializer(many=True, help_text="The cost of its deployment so far; empty if it is free.")
