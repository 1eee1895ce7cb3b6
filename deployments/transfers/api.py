"""The REST resource of the copies of volumes."""

from typing import Any, ClassVar

from django.db.models import QuerySet
from rest_framework import serializers, viewsets

from capabilities.caller import get_caller_identity
from deployments.models import Transfer
from deployments.transfers.selectors import transfers_visible_to
from node.pages.rest_actions import BehaviorAction, BehaviorViewSet, RequestFields


class TransferSerializer(serializers.ModelSerializer[Transfer]):
    """The copying of a volume, and how far it is."""

    owner = serializers.CharField(source="owner.did", read_only=True)
    target = serializers.CharField(source="target.name", read_only=True)

    shapes: ClassVar = {"reason_fields": dict[str, Any]}

    class Meta:
        model = Transfer
        fields = (
            *("id", "owner", "source", "target", "name", "copy", "replace", "moves", "state"),
            *("reason", "reason_code", "reason_fields"),
            *(
                "left_out",
                "total_bytes",
                "sent_bytes",
                "final_bytes",
                "created_at",
                "changed_at",
                "snapshot",
                "new_path",
            ),
        )


class TransferViewSet(BehaviorViewSet, viewsets.ReadOnlyModelViewSet[Transfer]):
    """Copies of volumes, under way and ended. `POST /volumes/ID/copy/` begins one."""

    capability = "/dms/node/volume/copy/list"
    verbs: ClassVar = {"cancel": BehaviorAction("/dms/node/volume/copy/cancel")}
    addressed = ("id",)
    serializer_class = TransferSerializer
    queryset = Transfer.objects.none()
    filterset_fields: ClassVar = ["name", "state", "moves"]
    ordering_fields: ClassVar = ["name", "created_at"]
    search_fields: ClassVar = ["name"]
    ordering: ClassVar = ["-pk"]

    def row(self) -> RequestFields:
        """Name the copy by its number."""
        return {"id": self.get_object().pk}

    def get_queryset(self) -> QuerySet[Transfer]:
        return transfers_visible_to(get_caller_identity(self.request))
