"""The REST resource of datasets."""

from typing import ClassVar

from django.db.models import QuerySet
from rest_framework import serializers

from capabilities.caller import get_caller_identity
from capabilities.people.naming import format_qualified_name
from deployments.datasets.behaviors import PATH, DatasetItem, build_dataset_items
from deployments.datasets.selectors import versions_visible_to
from deployments.models import DatasetVersion
from node.pages.rest_actions import BehaviorAction, BehaviorViewSet, RequestFields
from node.pages.rest_fields import MessageViewSet, StateField


class DatasetSerializer(serializers.Serializer[DatasetVersion]):
    """A version of a dataset."""

    id = serializers.IntegerField()
    name = serializers.CharField()
    version = serializers.IntegerField(source="number")
    owner_name = serializers.CharField(source="owner")
    status = serializers.CharField(source="state", help_text="publishing, ready or failed.")
    state = StateField()
    note = serializers.CharField(help_text="Why it has failed, or what it lacks of its volume.")
    size_bytes = serializers.IntegerField()
    team = serializers.CharField()
    for_site = serializers.BooleanField(help_text="Everybody of this site may mount it.")
    lent_machines = serializers.BooleanField(help_text="It may go to machines of other sites.")
    copies = serializers.ListField(
        child=serializers.CharField(), help_text="The machines that have fetched it."
    )
    created_at = serializers.DateTimeField()


class DatasetViewSet(BehaviorViewSet, MessageViewSet[DatasetVersion]):
    """The versions of datasets. DELETE withdraws one version; PATCH changes who may mount any of them."""

    capability: ClassVar = "/dms/node/volume/list/datasets"
    verbs: ClassVar = {
        "create": BehaviorAction(f"{PATH}/publish"),
        "partial_update": BehaviorAction(f"{PATH}/audience"),
        "destroy": BehaviorAction(f"{PATH}/withdraw"),
    }
    addressed = ("name", "number")
    serializer_class = DatasetSerializer
    queryset = DatasetVersion.objects.none()
    filterset_fields: ClassVar = ["dataset__name"]
    ordering_fields: ClassVar = ["created_at", "size_bytes"]
    search_fields: ClassVar = ["dataset__name"]
    ordering: ClassVar = ["dataset__name", "dataset_id", "-number"]

    def get_queryset(self) -> QuerySet[DatasetVersion]:
        return versions_visible_to(get_caller_identity(self.request))

    def build_messages(self, rows: list[DatasetVersion]) -> list[DatasetItem]:
        """Return the versions with their machines."""
        return build_dataset_items(rows)

    def row(self) -> RequestFields:
        """Name the dataset with its owner: the caller may have one of the same name."""
        version = self.get_object()
        return {
            "name": format_qualified_name(version.dataset.owner, version.dataset.name),
            "number": version.number,
        }

    def identify_created_row(self, fields: RequestFields, result: RequestFields) -> tuple[int, bool]:
        """Return the id of the new version."""
        return result["id"], True
