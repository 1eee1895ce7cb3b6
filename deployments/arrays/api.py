"""The REST resource of arrays."""

from typing import Any, ClassVar

from django.db.models import QuerySet
from rest_framework import serializers, viewsets
from rest_framework.generics import get_object_or_404
from rest_framework.request import Request
from rest_framework.response import Response

from capabilities.caller import get_caller_identity
from deployments.arrays.behaviors import PATH, serialize_tasks
from deployments.arrays.pages.lines import ARRAY_DISPLAY_STATE
from deployments.arrays.selectors import arrays_visible_to, get_array
from deployments.chains.rest import PredecessorNamesMixin
from deployments.messages import REASON_CODE_HELP, REASON_FIELDS_HELP
from deployments.models import Array
from node.pages.lists import paginated_action
from node.pages.rest_actions import BehaviorAction, BehaviorViewSet, RequestFields
from node.pages.rest_fields import NAME_LOOKUP, StateField

INFO = "/dms/node/deployment/info/array"


class ArraySerializer(serializers.ModelSerializer[Array]):
    """An array with the numbers of its tasks."""

    owner_name = serializers.CharField(source="owner", read_only=True)
    status = serializers.CharField(
        source="state", read_only=True, help_text="running, completed, failed or cancelled."
    )
    state = StateField("shown")
    waiting = serializers.IntegerField(read_only=True)

    shapes: ClassVar = {"reason_fields": dict[str, Any]}

    class Meta:
        model = Array
        fields = (
            "id",
            "name",
            "owner_name",
            "status",
            "state",
            "reason",
            "reason_code",
            "reason_fields",
            "total",
            "waiting",
            "running",
            "done",
            "failed",
            "cancelled",
            "at_once",
            "retries",
            "created_at",
            "ended_at",
        )


class ArrayTaskSerializer(serializers.Serializer[object]):
    """One index of an array."""

    index = serializers.IntegerField()
    line = serializers.CharField()
    values = serializers.DictField(
        child=serializers.CharField(), help_text="Its combination, if there is a grid."
    )
    status = serializers.CharField(source="state")
    tries = serializers.IntegerField()
    exit_code = serializers.IntegerField(allow_null=True)
    reason = serializers.CharField(help_text="Why its last try did not complete.")
    reason_code = serializers.CharField(allow_null=True, help_text=REASON_CODE_HELP)
    reason_fields = serializers.DictField(allow_null=True, help_text=REASON_FIELDS_HELP)
    deployment = serializers.CharField(help_text="The id of its last try; empty before the first.")
    allocations = serializers.ListField(
        child=serializers.CharField(), help_text="They have its logs and results."
    )
    machine = serializers.CharField()


class ArrayViewSet(PredecessorNamesMixin, BehaviorViewSet, viewsets.ReadOnlyModelViewSet[Array]):
    """Arrays: tasks that run once for each index, line or combination of a grid."""

    capability: ClassVar = {"list": "/dms/node/deployment/list/arrays", "": INFO}
    verbs: ClassVar = {
        "create": BehaviorAction(f"{PATH}/new"),
        "cancel": BehaviorAction(f"{PATH}/cancel"),
        "retry": BehaviorAction(f"{PATH}/retry"),
        "destroy": BehaviorAction(f"{PATH}/delete"),
    }
    addressed = ("id", "found_by")
    serializer_class = ArraySerializer
    queryset = Array.objects.none()
    lookup_value_regex = NAME_LOOKUP
    filterset_fields: ClassVar = {"name": ["exact"], "ended_at": ["isnull"], "created_at": ["gte", "lte"]}
    ordering_fields: ClassVar = ["created_at", "name"]
    search_fields: ClassVar = ["name", "^id"]
    ordering: ClassVar = ["-created_at", "-pk"]

    def get_queryset(self) -> QuerySet[Array]:
        rows = arrays_visible_to(get_caller_identity(self.request))
        return rows.select_related("owner").annotate(shown=ARRAY_DISPLAY_STATE)

    def get_object(self) -> Array:
        """Return the array of the address, with its state."""
        array = get_array(get_caller_identity(self.request), self.key, to=INFO)
        return get_object_or_404(self.get_queryset(), pk=array.pk)

    def identify_created_row(self, fields: RequestFields, result: RequestFields) -> tuple[str, bool]:
        """Return the id of the new array."""
        return result["array"]["id"], True

    @paginated_action(ArrayTaskSerializer)
    def tasks(self, request: Request, pk: str = "") -> Response:
        """List the tasks of the array in the order of their indices."""
        array = self.get_object()
        page = self.paginate_queryset(array.tasks.order_by("index")) or []
        tasks = serialize_tasks(array, page, get_caller_identity(request))
        return self.get_paginated_response(self.get_serializer(tasks, many=True).data)
