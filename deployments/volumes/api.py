"""The REST resource of volumes."""

from typing import ClassVar

from django.db.models import QuerySet
from rest_framework import serializers, viewsets
from rest_framework.generics import get_object_or_404
from rest_framework.request import Request

from capabilities.caller import get_caller_address, get_caller_identity
from deployments.browse.api import FILES_ACTIONS, FilesMixin
from deployments.browse.services import FileBrowser
from deployments.volumes.selectors import FILES, require_volume_permission, volumes_visible_to
from node.models import Volume
from node.pages.rest_actions import BehaviorAction, BehaviorViewSet, RequestFields


class VolumeSerializer(serializers.ModelSerializer[Volume]):
    """A volume and its size."""

    node = serializers.CharField(source="node.name", read_only=True)
    owner = serializers.CharField(source="owner.did", read_only=True, default="")
    site = serializers.CharField(
        source="node.site", read_only=True, help_text="DID of the site of its node; empty: this one."
    )
    team = serializers.CharField(read_only=True, allow_null=True, default="")

    class Meta:
        model = Volume
        fields = (
            "id",
            "name",
            "node",
            "site",
            "owner",
            "team",
            "deployment_name",
            "allocation_name",
            "destination",
            "used_bytes",
            "measured_at",
            "mounted_at",
            "missing_at",
            "incoming_at",
            "disputed",
            "created_at",
        )


class VolumeViewSet(BehaviorViewSet, FilesMixin, viewsets.ReadOnlyModelViewSet[Volume]):
    """Volumes on all nodes of the site, and those of its people on other sites."""

    capability: ClassVar = {"": "/dms/node/volume/list", **dict.fromkeys(FILES_ACTIONS, FILES)}
    verbs: ClassVar = {
        "destroy": BehaviorAction("/dms/node/volume/delete"),
        "copy": BehaviorAction("/dms/node/volume/copy"),
    }
    addressed = ("name", "node", "owner", "id")
    serializer_class = VolumeSerializer
    queryset = Volume.objects.none()
    filterset_fields: ClassVar = ["name", "node__name", "deployment_name"]
    ordering_fields: ClassVar = ["name", "used_bytes", "created_at", "mounted_at"]
    search_fields: ClassVar = ["name", "owner__name", "owner__did"]
    ordering: ClassVar = ["-used_bytes", "pk"]

    def row(self) -> RequestFields:
        """Name the volume by its id, too: several may have its name."""
        volume = self.get_object()
        return {"name": volume.name, "id": volume.pk}

    def get_file_browser(self, request: Request, pk: str) -> FileBrowser:
        """Return the files of a volume."""
        volume = get_object_or_404(self.get_queryset(), pk=pk)
        require_volume_permission(get_caller_identity(request), volume, FILES)
        return FileBrowser(
            volume=volume,
            identity=get_caller_identity(request),
            source="rest",
            remote_addr=get_caller_address(request),
        )

    def get_queryset(self) -> QuerySet[Volume]:
        return volumes_visible_to(get_caller_identity(self.request))
