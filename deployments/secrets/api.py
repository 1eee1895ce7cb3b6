"""The REST resource of secrets, which never contains a value."""

from typing import ClassVar

from django.db.models import Q, QuerySet
from rest_framework import serializers, viewsets

from capabilities.caller import get_caller_identity
from deployments.models import Secret
from deployments.secrets.selectors import require_own_secret, secrets_visible_to
from node.pages.rest_actions import BehaviorAction, BehaviorViewSet, RequestFields

SET = "/dms/node/deployment/secret/set"


class SecretSerializer(serializers.ModelSerializer[Secret]):
    """A secret without its value."""

    owner = serializers.CharField(source="owner.did", read_only=True, default="")
    team = serializers.CharField(read_only=True, allow_null=True, default="")
    changed_by = serializers.CharField(read_only=True, allow_null=True, default="")

    class Meta:
        model = Secret
        fields = ("id", "name", "owner", "team", "changed_by", "changed_at", "created_at")


class SecretViewSet(BehaviorViewSet, viewsets.ReadOnlyModelViewSet[Secret]):
    """Secrets of a person and their teams."""

    capability: ClassVar = "/dms/node/deployment/secret/list"
    verbs: ClassVar = {
        "create": BehaviorAction(SET),
        "update": BehaviorAction(SET),
        "destroy": BehaviorAction("/dms/node/deployment/secret/delete"),
    }
    addressed = ("name", "team")
    serializer_class = SecretSerializer
    queryset = Secret.objects.none()
    filterset_fields: ClassVar = ["name"]
    ordering_fields: ClassVar = ["name", "changed_at", "created_at"]
    search_fields: ClassVar = ["name", "owner__name", "owner__did"]
    ordering: ClassVar = ["name", "pk"]

    def get_queryset(self) -> QuerySet[Secret]:
        return secrets_visible_to(get_caller_identity(self.request))

    def row(self) -> RequestFields:
        """Name a secret of the caller or of a team."""
        secret = self.get_object()
        require_own_secret(get_caller_identity(self.request), secret)
        return {"name": secret.name, "team": str(secret.team or "")}

    def identify_created_row(self, fields: RequestFields, result: RequestFields) -> tuple[int, bool]:
        """Return the id of the stored secret, and whether there was none of its name."""
        rows = self.get_queryset().filter(name=fields["name"])
        rows = rows.filter(Q(owner=get_caller_identity(self.request)) | Q(team__isnull=False))
        return next(row.pk for row in rows if row.full_name == result["name"]), result["new"]
