"""The REST resource of schedules."""

from collections.abc import Iterable
from typing import ClassVar

from django.db.models import QuerySet
from django.utils import timezone
from rest_framework import serializers

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.messages import REASON_CODE_HELP, REASON_FIELDS_HELP
from deployments.models import Schedule
from deployments.schedules.behaviors import INFO, LIST, SCHEDULE
from deployments.schedules.messages import WHEN_HELP, ScheduleEntry
from deployments.schedules.selectors import (
    ALL_RUNS,
    RUNS_IN_A_LINE,
    get_schedule,
    list_schedules,
    serialize_schedules,
)
from node.pages.rest_actions import BehaviorAction, BehaviorViewSet, RequestFields
from node.pages.rest_fields import NAME_LOOKUP, MessageViewSet, StateField


class ScheduleRunSerializer(serializers.Serializer[object]):
    """The result of one due time."""

    due_at = serializers.DateTimeField()
    status = serializers.CharField(source="state")
    state = StateField()
    reason = serializers.CharField()
    reason_code = serializers.CharField(allow_null=True, help_text=REASON_CODE_HELP)
    reason_fields = serializers.DictField(allow_null=True, help_text=REASON_FIELDS_HELP)
    asked_by = serializers.CharField(help_text="The person who ran it by hand; empty: the clock.")
    deployment = serializers.CharField(help_text="The id of its deployment, while that is kept.")
    took_s = serializers.FloatField(allow_null=True)


class ScheduleSerializer(serializers.Serializer[Schedule]):
    """A schedule with its next times and its runs."""

    id = serializers.CharField()
    name = serializers.CharField()
    owner_name = serializers.CharField(source="owner")
    team = serializers.CharField()
    service = serializers.CharField(help_text="For the hours of a service, the id of its deployment.")
    when = serializers.CharField(help_text=WHEN_HELP)
    time_zone = serializers.CharField()
    words = serializers.CharField(help_text="The times, for people.")
    if_running = serializers.CharField()
    if_missed = serializers.CharField()
    paused = serializers.BooleanField()
    next_times = serializers.ListField(child=serializers.DateTimeField())
    runs = ScheduleRunSerializer(
        many=True, help_text=f"The newest first; in a list, at most {RUNS_IN_A_LINE}."
    )


class ScheduleViewSet(BehaviorViewSet, MessageViewSet[Schedule]):
    """Schedules: ensembles that are deployed at certain times, and the hours of services."""

    capability: ClassVar = {"list": LIST, "": INFO}
    verbs: ClassVar = {
        "create": BehaviorAction(f"{SCHEDULE}/set"),
        "partial_update": BehaviorAction(f"{SCHEDULE}/change"),
        "run": BehaviorAction(f"{SCHEDULE}/run"),
        "pause": BehaviorAction(f"{SCHEDULE}/pause"),
        "resume": BehaviorAction(f"{SCHEDULE}/resume"),
        "destroy": BehaviorAction(f"{SCHEDULE}/delete"),
    }
    addressed = ("id",)
    serializer_class = ScheduleSerializer
    queryset = Schedule.objects.none()
    lookup_value_regex = NAME_LOOKUP
    filterset_fields: ClassVar = ["name"]
    ordering_fields: ClassVar = ["name", "created_at"]
    search_fields: ClassVar = ["name"]
    ordering: ClassVar = ["name", "pk"]

    def get_queryset(self) -> QuerySet[Schedule]:
        return list_schedules(get_caller_identity(self.request))

    def get_object(self) -> Schedule:
        """Return the schedule of the address."""
        return get_schedule(get_caller_identity(self.request), self.key, INFO)

    def build_messages(self, rows: list[Schedule]) -> list[ScheduleEntry]:
        """Return the schedules with their runs."""
        return serialize_schedules(
            rows, timezone.now(), runs=RUNS_IN_A_LINE if self.action == "list" else ALL_RUNS
        )

    def list_behavior_calls(self, fields: RequestFields) -> Iterable[tuple[str, RequestFields]]:
        """Refuse a dry run, whose answer would look like a stored schedule."""
        if fields.get("dry_run"):
            hint = f"send it to /api/v1{SCHEDULE}/set"
            raise Refusal("invalid_request", "dry_run: this address always stores the schedule", hint=hint)
        return super().list_behavior_calls(fields)

    def identify_created_row(self, fields: RequestFields, result: RequestFields) -> tuple[str, bool]:
        """Return the id of the schedule, and whether it is new."""
        return result["schedule"]["id"], result["created"]
