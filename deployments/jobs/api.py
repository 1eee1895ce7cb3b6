"""The periods and the resource use of a job in the REST API."""

from datetime import UTC
from typing import Final

from rest_framework import serializers

from deployments.jobs.rules.periods import JobPeriods, Period, PeriodState
from deployments.jobs.rules.use import ByteUse, GpuUse, JobUse
from node.profile.rules.money import Money

# The API's `machine_off` also covers a machine that is out of reach. Only the label tells the two apart.
_API_STATES: Final = {state: state for state in PeriodState} | {
    PeriodState.NO_CONTACT: PeriodState.MACHINE_OFF
}


class JobPeriodSerializer(serializers.Serializer[Period]):
    """A time in which a job ran, or waited for one reason."""

    state = serializers.SerializerMethodField(
        help_text=f"One of {', '.join(dict.fromkeys(_API_STATES.values()))}."
    )
    label = serializers.CharField(source="state.label", help_text="The state as people read it.")  # type: ignore[assignment]
    start = serializers.DateTimeField(default_timezone=UTC)
    end = serializers.DateTimeField(default_timezone=UTC)
    seconds = serializers.FloatField()
    node = serializers.SerializerMethodField()
    site_name = serializers.SerializerMethodField()

    def get_state(self, period: Period) -> str:
        """Return the state for programs."""
        return _API_STATES[period.state].value

    def get_node(self, period: Period) -> str:
        """Return the machine on which the job ran, or had run last; empty before the first start."""
        return period.machine.name if period.machine else ""

    def get_site_name(self, period: Period) -> str:
        """Return the name of the machine's site; empty for this site."""
        return period.machine.site_name if period.machine else ""


class JobPeriodsSerializer(serializers.Serializer[JobPeriods]):
    """Where and when a job ran, and why it waited in between."""

    started_at = serializers.DateTimeField(
        allow_null=True, default_timezone=UTC, help_text="When the job first ran. Null before that."
    )
    running_s = serializers.FloatField(help_text="For how many seconds the job ran.")
    waiting_s = serializers.SerializerMethodField(
        help_text="For how many seconds the job is not known to have run."
    )
    unknown_s = serializers.FloatField(
        help_text="The part of waiting_s without contact with the machine. The job may have run then."
    )
    periods = JobPeriodSerializer(many=True, help_text="The oldest first.")

    def get_waiting_s(self, job: JobPeriods) -> float:
        """Return all the time that does not count as running."""
        return job.waiting_s + job.stopped_s + job.unknown_s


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
