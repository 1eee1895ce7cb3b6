"""The read-only REST resource of images."""

from typing import ClassVar

from django.db.models import QuerySet
from rest_framework import serializers, viewsets

from capabilities.caller import get_caller_identity
from deployments.images.selectors import images_visible_to
from node.models import Image


class ImageSerializer(serializers.ModelSerializer[Image]):
    """An image on a node, or the pull of one."""

    node = serializers.CharField(source="node.name", read_only=True)
    owner = serializers.CharField(source="owner.did", read_only=True, default="")
    team = serializers.CharField(read_only=True, allow_null=True, default="")

    shapes: ClassVar = {"names": list[str]}

    class Meta:
        model = Image
        fields = (
            "id",
            "image_id",
            "names",
            "node",
            "state",
            "progress",
            "size_bytes",
            "counted_bytes",
            "brought",
            "busy",
            "owner",
            "team",
            "created_at",
            "used_at",
        )


class ImageViewSet(viewsets.ReadOnlyModelViewSet[Image]):
    """Container images on all nodes of the site."""

    capability: ClassVar = "/dms/node/image/list"
    serializer_class = ImageSerializer
    queryset = Image.objects.none()
    filterset_fields: ClassVar = ["node__name", "state", "brought", "busy"]
    ordering_fields: ClassVar = ["label", "size_bytes", "created_at", "used_at"]
    search_fields: ClassVar = ["label", "owner__name", "owner__did"]
    ordering: ClassVar = ["-size_bytes", "pk"]

    def get_queryset(self) -> QuerySet[Image]:
        return images_visible_to(get_caller_identity(self.request))
