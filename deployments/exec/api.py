"""The read-only REST resource of exec sessions. The behavior /dms/node/allocation/exec starts them."""

from typing import ClassVar

from django.db.models import QuerySet
from rest_framework import serializers, viewsets

from capabilities.caller import get_caller_identity
from deployments.models import ExecSession
from deployments.selectors import exec_sessions_visible_to
from deployments.sharing.checks import may_read_exec_arguments
from node.machines.api import AllocationId


class ExecSessionSerializer(serializers.ModelSerializer[ExecSession]):
    """An exec session: who ran which command inside which allocation, and how it ended."""

    owner = serializers.CharField(source="owner.did", read_only=True)
    allocation_id = AllocationId(allow_null=True, help_text="Null for work on the files of a volume.")
    volume = serializers.CharField(read_only=True, allow_null=True, help_text="The name of the volume.")

    command = serializers.SerializerMethodField(
        help_text="The program and its arguments. Somebody who may only watch gets only the program."
    )

    def get_command(self, row: ExecSession) -> list[str]:
        """Return as much of the command as the caller may read."""
        caller, words = get_caller_identity(self.context["request"]), list(row.command)
        return words if may_read_exec_arguments(caller, row) else words[:1]

    class Meta:
        model = ExecSession
        fields = (
            "id",
            "allocation_id",
            "volume",
            "owner",
            "command",
            "tty",
            "user",
            "files",
            "source",
            "created_at",
            "opened_at",
            "ended_at",
            "exit_code",
            "reason",
            "bytes_in",
            "bytes_out",
        )


class ExecSessionViewSet(viewsets.ReadOnlyModelViewSet[ExecSession]):
    """Exec sessions: commands that people ran inside allocations."""

    capability: ClassVar = "/dms/node/deployment/info"
    serializer_class = ExecSessionSerializer
    queryset = ExecSession.objects.none()
    filterset_fields: ClassVar = {"allocation": ["exact"], "allocation__deployment": ["exact"]}
    ordering_fields: ClassVar = ["created_at", "ended_at"]
    search_fields: ClassVar = ["allocation__id", "owner__name"]
    ordering: ClassVar = ["-created_at", "-pk"]

    def get_queryset(self) -> QuerySet[ExecSession]:
        return exec_sessions_visible_to(get_caller_identity(self.request)).select_related(
            "allocation__deployment"
        )
