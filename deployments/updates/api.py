"""The REST resource of versions."""

from typing import Any, ClassVar

from django.db.models import QuerySet
from rest_framework import serializers, viewsets
from rest_framework.request import Request
from rest_framework.response import Response

from capabilities.caller import get_caller_identity
from deployments.ensemble.redaction import format_redacted_source, redact_ensemble
from deployments.formats.answers import Reason
from deployments.messages import REASON_CODE_HELP, REASON_FIELDS_HELP
from deployments.models import Version
from deployments.rules.states import UpdateState
from deployments.updates.rules.version_status import Standing
from deployments.updates.selectors import (
    build_history_entries,
    defer_version_documents,
    may_read_version,
    versions_visible_to,
)


class UpdateSerializer(serializers.Serializer[Any]):
    """The change of a running deployment from the version `previous` to `version`."""

    version = serializers.IntegerField()
    previous = serializers.IntegerField(help_text="The version to which it would go back.")
    state = serializers.CharField(help_text=f"One of: {', '.join(UpdateState)}.")
    moves = serializers.ListField(
        child=serializers.CharField(), help_text="The ensemble nodes that go to another machine."
    )
    canary = serializers.IntegerField(
        help_text="The rolling update pauses after this many replicas; 0: never."
    )
    reason = serializers.CharField(help_text="Why it waits, or goes back.")
    reason_code = serializers.CharField(allow_null=True, help_text=REASON_CODE_HELP)
    reason_fields = serializers.JSONField(allow_null=True, help_text=REASON_FIELDS_HELP)
    reasons = serializers.JSONField(help_text="Each failed check with its numbers.")
    failed = serializers.CharField(help_text="The instance that did not get ready, whose log may tell why.")
    created_at = serializers.DateTimeField()
    changed_at = serializers.DateTimeField()

    shapes: ClassVar = {"reasons": list[Reason], "reason_fields": dict[str, Any]}


class VersionSerializer(serializers.Serializer[Any]):
    """A version as the history shows it."""

    id = serializers.UUIDField()
    deployment_id = serializers.CharField()
    number = serializers.IntegerField()
    state = serializers.CharField(help_text=f"One of: {', '.join(Standing)}.")
    wanted = serializers.BooleanField(help_text="It is the version that its deployment runs, or is to run.")
    author = serializers.CharField(help_text="The DID of who applied it.")
    author_name = serializers.CharField()
    note = serializers.CharField()
    created_at = serializers.DateTimeField()
    update = UpdateSerializer(allow_null=True, help_text="Null if the deployment was launched with it.")  # type: ignore[assignment]


class VersionDetailSerializer(VersionSerializer):
    """A version with its ensemble. Only those who may change a deployment read a version that is not wanted.

    Somebody who may only watch gets the wanted version without its values.
    """

    source = serializers.CharField(allow_null=True, help_text="The YAML as submitted.")  # type: ignore[assignment]
    ensemble = serializers.JSONField(allow_null=True, help_text="The parsed ensemble (V1).")


class VersionViewSet(viewsets.ReadOnlyModelViewSet[Version]):
    """The versions of deployments. A PUT to a deployment makes its next one."""

    capability: ClassVar = "/dms/node/deployment/info/history"
    queryset = Version.objects.none()
    filterset_fields: ClassVar = {
        "deployment": ["exact"],
        "number": ["exact"],
        "author": ["exact"],
        "created_at": ["gte", "lte"],
    }
    ordering_fields: ClassVar = ["created_at", "number"]
    search_fields: ClassVar = ["note"]
    ordering: ClassVar = ["-created_at", "-number"]

    def get_queryset(self) -> QuerySet[Version]:
        """Return the versions that the caller may see."""
        return defer_version_documents(versions_visible_to(get_caller_identity(self.request)))

    def get_serializer_class(self) -> type[serializers.BaseSerializer[Any]]:
        """Return the serializer of a list or of one version."""
        return VersionDetailSerializer if self.action == "retrieve" else VersionSerializer

    def paginate_queryset(self, queryset: Any) -> list[Any]:
        """Return the entries of one page."""
        return build_history_entries(super().paginate_queryset(queryset) or ())

    def retrieve(self, request: Request, *args: Any, **kwargs: Any) -> Response:
        """Return a version with its ensemble."""
        row = self.get_object()
        source, ensemble = None, None
        if may_read_version(get_caller_identity(request), row):
            source, ensemble = row.source, row.ensemble
        elif row.deployment.version_id == row.pk:
            source, ensemble = format_redacted_source(row.ensemble), redact_ensemble(row.ensemble)
        documents = {"source": source, "ensemble": ensemble}
        return Response(VersionSerializer(build_history_entries([row])[0]).data | documents)
