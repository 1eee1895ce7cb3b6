"""REST resources of allocations, and of the tombstones that remain of deleted ones."""

from functools import cached_property
from typing import ClassVar

from django.db.models import Q, QuerySet
from django.db.models.fields.json import KT
from django.http import HttpResponseBase
from django.utils import timezone
from drf_spectacular.types import OpenApiTypes
from drf_spectacular.utils import OpenApiParameter, extend_schema, extend_schema_view
from rest_framework import serializers, viewsets
from rest_framework.decorators import action
from rest_framework.generics import get_object_or_404
from rest_framework.request import Request
from rest_framework.response import Response

from capabilities.caller import get_caller_address, get_caller_identity
from capabilities.paging import prefix_related_fields
from capabilities.rules.times import HINT
from deployments.allocations.rules.usage import GpuPortion
from deployments.browse.api import FILES_ACTIONS, FilesMixin
from deployments.browse.services import FileBrowser
from deployments.exec.services import EXEC
from deployments.formats.answers import GivenPort
from deployments.jobs.api import JobUseSerializer
from deployments.jobs.selectors import load_job_use
from deployments.logs.responses import build_log_response
from deployments.logs.rules import frames
from deployments.logs.rules.query import STREAMS
from deployments.metrics.api import JobMetricsSerializer
from deployments.metrics.services import load_job_metrics
from deployments.models import (
    RELATED_DEFERRED_FIELDS,
    Allocation,
    AllocationAttempt,
    AllocationSample,
    AllocationTombstone,
)
from deployments.models.allocation import SERVING_OR_SPARE
from deployments.results.api import (
    FILE_PARAMETER,
    INCREMENTAL_RESULTS_ACTIONS,
    NEWEST_RESULTS_ACTIONS,
    RESULTS_PARAMETERS,
    RESULTS_RESPONSES,
    IncrementalResultsMixin,
    NewestResultsMixin,
    ResultsCopyFacts,
    describe_results_copy,
    send_results,
)
from deployments.results.job_results import JobResults
from deployments.results.views import build_copy_response
from deployments.rules.pins import PinsDocument
from deployments.selectors import (
    READ_RESULTS,
    allocations_visible_to,
    build_instance_id_filter,
    require_deployment_access,
    select_related_version,
    tombstones_visible_to,
)
from deployments.uploads.checkpoint_api import CHECKPOINT_ACTIONS, CheckpointMixin
from node.actors.rules.shapes import build_annotation_schema
from node.machines.services.disk_usage import build_kept_size_expression
from node.models import DOCUMENTS as NODE_DOCUMENTS
from node.pages.lists import build_paginated_response, paginated_action
from node.pages.rest_actions import BehaviorAction, BehaviorViewSet, RequestFields
from node.pages.rest_fields import OpenChoicesSerializer
from node.peers.selectors.names import SiteNames


class AllocationSerializer(OpenChoicesSerializer[Allocation]):
    """An allocation: one workload of a deployment."""

    id = serializers.CharField(
        source="public_id",
        read_only=True,
        help_text="<deployment>_<node>.<allocation>. In an address it means the instance that serves now.",
    )
    instance = serializers.CharField(  # type: ignore[assignment]
        source="instance_id",
        read_only=True,
        help_text="<id>~<round>. In an address it means this instance, also after it was replaced.",
    )
    replaces = serializers.CharField(
        source="replaced_instance_id",
        read_only=True,
        allow_null=True,
        help_text="The instance whose place it took.",
    )
    version = serializers.IntegerField(
        source="version.number", read_only=True, help_text="The version of its deployment that it runs."
    )
    copy_of = serializers.CharField(
        read_only=True, allow_null=True, default=None, help_text="The service of which it is a replica."
    )
    owner = serializers.CharField(source="owner.did", read_only=True)
    owner_name = serializers.CharField(source="owner.name", read_only=True)
    node = serializers.CharField(source="node.name", read_only=True)
    deployment_id = serializers.CharField(read_only=True)
    deployment_name = serializers.CharField(source="deployment.name", read_only=True)
    site = serializers.CharField(
        source="node.site",
        read_only=True,
        help_text="DID of the other site that runs it; empty for this site.",
    )
    site_name = serializers.SerializerMethodField()
    job_of = serializers.SerializerMethodField(
        help_text="Name of the site that orchestrates it; empty for this site."
    )
    standing = serializers.CharField(
        read_only=True,
        help_text="The status; `node lost` while its node is lost, `standby` while it waits to take over.",
    )
    awaits = serializers.CharField(
        read_only=True, help_text="The step that is still missing for its desired state, in words."
    )
    restart_why = serializers.CharField(
        read_only=True, help_text="Why it is being restarted; empty if it is not."
    )
    kept_bytes = serializers.IntegerField(
        read_only=True,
        default=0,
        help_text="The files in its ended container on a node of this site; they go with the deployment.",
    )

    def get_site_name(self, row: Allocation) -> str:
        """Return this site's name for the other site that runs the allocation, empty when it runs here."""
        return self._names.name(row.node.site)

    def get_job_of(self, row: Allocation) -> str:
        """Return the name of the other site that orchestrates the deployment, empty for this site."""
        return self._names.name(row.deployment.site)

    @cached_property
    def _names(self) -> SiteNames:
        return SiteNames()

    shapes: ClassVar = {"ports": list[GivenPort], "pins": PinsDocument | None}

    class Meta:
        model = Allocation
        fields = (
            "id",
            "instance",
            "current",
            "spare",
            "replaces",
            "version",
            "deployment_id",
            "deployment_name",
            "job_of",
            "owner",
            "owner_name",
            "node",
            "site",
            "site_name",
            "ensemble_node",
            "name",
            "copy_of",
            "type",
            "executor",
            "level",
            "dns_name",
            "ports",
            "priv_addr",
            "exposed",
            "desired",
            "awaits",
            "status",
            "standing",
            "reason",
            "detail",
            "had_oom_kill",
            "progress",
            "progress_kind",
            "exit_code",
            "health",
            "health_detail",
            "health_failures",
            "health_checked_at",
            "notes",
            "pins",
            "kept_bytes",
            "attempt",
            "up_at",
            "early_ends",
            "restart_why",
            "restart_at",
            "created_at",
            "started_at",
            "ended_at",
        )
        extra_kwargs: ClassVar = {"notes": {"source": "warnings"}}


class AttemptSerializer(serializers.ModelSerializer[AllocationAttempt]):
    """One start of an allocation: why it was started, and how it ended."""

    class Meta:
        model = AllocationAttempt
        fields = (
            "number",
            "execution_id",
            "why",
            "asked_at",
            "started_at",
            "ended_at",
            "cause",
            "detail",
            "exit_code",
        )


class AllocationSampleSerializer(serializers.ModelSerializer[AllocationSample]):
    """The resource use of an allocation at one moment. Counters run from the start of its attempt."""

    shapes: ClassVar = {"gpus": list[GpuPortion]}

    class Meta:
        model = AllocationSample
        fields = (
            "at",
            "attempt",
            "cpu_ns",
            "cpu_percent",
            "ram_used_bytes",
            "ram_limit_bytes",
            "rx_bytes",
            "tx_bytes",
            "read_bytes",
            "written_bytes",
            "disk_used_bytes",
            "pids",
            "gpus",
        )


class AllocationListSerializer(serializers.Serializer[None]):
    """The parameters of the list that choose the kind of instances."""

    replaced = serializers.BooleanField(
        default=False,
        help_text="Also list the instances that do not serve: replaced ones, and waiting successors.",
    )
    standbys = serializers.BooleanField(default=False, help_text="Also list the instances of standbys.")


@extend_schema_view(list=extend_schema(parameters=[AllocationListSerializer]))
class AllocationViewSet(
    BehaviorViewSet,
    FilesMixin,
    NewestResultsMixin,
    IncrementalResultsMixin,
    CheckpointMixin,
    viewsets.ReadOnlyModelViewSet[Allocation],
):
    """Allocations: the workloads of deployments."""

    capability: ClassVar = {
        "logs": "/dms/node/deployment/logs",
        "results": READ_RESULTS,
        "results_metrics": READ_RESULTS,
        "samples": "/dms/node/allocation/stats",
        "use": "/dms/node/allocation/stats",
        **dict.fromkeys(FILES_ACTIONS, EXEC),
        **dict.fromkeys(NEWEST_RESULTS_ACTIONS, READ_RESULTS),
        **dict.fromkeys(INCREMENTAL_RESULTS_ACTIONS, READ_RESULTS),
        **dict.fromkeys(CHECKPOINT_ACTIONS, READ_RESULTS),
        "": "/dms/node/allocations/list",
    }
    verbs: ClassVar = {
        "stop": BehaviorAction("/dms/node/allocation/stop"),
        "restart": BehaviorAction("/dms/node/allocation/restart"),
    }
    addressed = ("id", "allocation_name")
    serializer_class = AllocationSerializer
    queryset = Allocation.objects.none()
    lookup_value_regex = "[^/]+"
    filterset_fields: ClassVar = {
        "deployment": ["exact"],
        "status": ["exact", "in"],
        "executor": ["exact"],
        "type": ["exact"],
        "node__name": ["exact"],
        "node__site": ["exact"],
        "deployment__site": ["exact"],
    }
    ordering_fields: ClassVar = ["created_at", "started_at", "name", "status", "level", "kept_bytes"]
    search_fields: ClassVar = ["id", "name", "dns_name"]
    ordering: ClassVar = ["-created_at", "pk"]

    def get_queryset(self) -> QuerySet[Allocation]:
        rows = allocations_visible_to(get_caller_identity(self.request)).select_related(
            "owner", "node", "deployment"
        )
        rows = select_related_version(rows).annotate(
            kept_bytes=build_kept_size_expression(), copy_of=KT("spec__copy_of")
        )
        if self.action != "list":
            return rows
        params = AllocationListSerializer(data=self.request.query_params)
        params.is_valid(raise_exception=True)
        if not params.validated_data["replaced"]:
            rows = rows.filter(SERVING_OR_SPARE if params.validated_data["standbys"] else Q(current=True))
        return rows.defer(
            "spec",
            *prefix_related_fields("node", NODE_DOCUMENTS),
            *prefix_related_fields("deployment", RELATED_DEFERRED_FIELDS),
        )

    def get_object(self) -> Allocation:
        """Return the instance that the address means."""
        return get_object_or_404(self.get_queryset(), build_instance_id_filter(self.key))

    def row(self) -> RequestFields:
        """Name the allocation by its id, which begins with that of its deployment."""
        return {"id": self.key.partition("_")[0], "allocation_name": self.key}

    def get_readable_allocation(self, request: Request) -> Allocation:
        """Return the instance if the caller may read its files."""
        allocation = self.get_object()
        require_deployment_access(get_caller_identity(request), allocation.deployment, EXEC)
        return allocation

    def get_file_browser(self, request: Request, pk: str) -> FileBrowser:
        """Return the files of an allocation that runs, or that has ended and left results."""
        return FileBrowser(
            allocation=self.get_readable_allocation(request),
            identity=get_caller_identity(request),
            source="rest",
            remote_addr=get_caller_address(request),
        )

    def get_job_results(self, request: Request) -> JobResults:
        """Return the results of the allocation, wherever they are."""
        identity = get_caller_identity(request)
        return JobResults(self.get_object(), identity, source="rest", remote_addr=get_caller_address(request))

    @extend_schema(
        parameters=[
            OpenApiParameter("stream", enum=list(STREAMS), description="The stream to read."),
            OpenApiParameter("tail", int, description="Return only this many lines, the last ones."),
            OpenApiParameter("follow", bool, description="Send new lines until the allocation ends."),
            OpenApiParameter("since", str, description=f"Only lines from this time on: {HINT}."),
            OpenApiParameter("until", str, description="Only lines up to this time; same form as `since`."),
            OpenApiParameter("search", str, description="Only lines that contain this text."),
            OpenApiParameter(
                "ignore_case", bool, description="Search without regard to upper and lower case."
            ),
            OpenApiParameter(
                "context", int, description="Number of lines to show before and after each match."
            ),
            OpenApiParameter("timestamps", bool, description="Put the time before each line."),
            OpenApiParameter(
                "omit_redraws", bool, description="Leave out most overwritten states of progress bars."
            ),
            OpenApiParameter("attempt", str, description="The number of an attempt, or `previous`."),
            OpenApiParameter("download", bool, description="Send the log as a file to save."),
            OpenApiParameter("gzip", bool, description="Send the log as a file compressed with gzip."),
            OpenApiParameter(
                "frames",
                bool,
                description="Send frames: a letter, a length in 4 bytes, the part. t text, n notice, e end, x broken. "
                "A followed log sends an empty text as a heartbeat.",
            ),
        ],
        responses={
            (200, "text/plain"): OpenApiTypes.STR,
            (200, "application/gzip", frames.CONTENT_TYPE): OpenApiTypes.BINARY,
        },
    )
    @action(detail=True, filterset_fields=(), search_fields=())
    def logs(self, request: Request, pk: str = "") -> HttpResponseBase:
        """Read the allocation's log as text; with `follow` until it ends or the caller leaves."""
        allocation = self.get_object()
        return build_log_response(allocation, get_caller_identity(request), request.query_params)

    @extend_schema(parameters=RESULTS_PARAMETERS, responses=RESULTS_RESPONSES)
    @action(detail=True, filterset_fields=(), search_fields=())
    def results(self, request: Request, pk: str = "") -> HttpResponseBase:
        """Download the results of an ended allocation: a tar archive with the paths that its ensemble names."""
        return send_results(request, self.get_readable_allocation(request))

    @extend_schema(responses={200: build_annotation_schema(ResultsCopyFacts)})
    @action(detail=True, url_path="results/copy", filterset_fields=(), search_fields=())
    def results_copy(self, request: Request, pk: str = "") -> Response:
        """Say how old the site's copy of the results is, while the allocation's machine is off."""
        return Response(describe_results_copy(self.get_readable_allocation(request)))

    @extend_schema(parameters=[FILE_PARAMETER], responses=RESULTS_RESPONSES)
    @action(detail=True, url_path="results/copy/content", filterset_fields=(), search_fields=())
    def results_copy_content(self, request: Request, pk: str = "") -> HttpResponseBase:
        """Download the site's copy of the results as a tar archive, while the allocation's machine is off."""
        allocation, identity = self.get_readable_allocation(request), get_caller_identity(request)
        return build_copy_response(allocation, identity, request.query_params.get("file", ""))

    @extend_schema(responses=JobMetricsSerializer)
    @action(detail=True, url_path="results/metrics", filterset_fields=(), search_fields=())
    def results_metrics(self, request: Request, pk: str = "") -> Response:
        """Return the curves from the metrics files and event files in the results, also while the job runs."""
        return Response(JobMetricsSerializer(load_job_metrics(self.get_job_results(request))).data)

    @paginated_action(AttemptSerializer)
    def attempts(self, request: Request, pk: str = "") -> Response:
        """List the attempts of the allocation: why each was started and how it ended, newest first."""
        return build_paginated_response(self, self.get_object().attempts.order_by("-number"))

    @extend_schema(responses=JobUseSerializer)
    @action(detail=True, filterset_fields=(), search_fields=())
    def use(self, request: Request, pk: str = "") -> Response:
        """Say what the allocation uses of its GPUs, memory and disk, and what its deployment has cost so far."""
        use = load_job_use(self.get_object(), get_caller_identity(request), timezone.now())
        return Response(JobUseSerializer(use).data)

    @paginated_action(AllocationSampleSerializer)
    def samples(self, request: Request, pk: str = "") -> Response:
        """List what the allocation used, newest first."""
        return build_paginated_response(self, self.get_object().samples.order_by("-at"))


class TombstoneSerializer(OpenChoicesSerializer[AllocationTombstone]):
    """The record of an allocation that was started and whose deployment is deleted."""

    class Meta:
        model = AllocationTombstone
        exclude = ("private_images",)


class TombstoneViewSet(viewsets.ReadOnlyModelViewSet[AllocationTombstone]):
    """Records of allocations whose deployments are deleted."""

    capability: ClassVar = "/dms/node/deployment/list"
    serializer_class = TombstoneSerializer
    queryset = AllocationTombstone.objects.none()
    lookup_value_regex = "[^/]+"
    filterset_fields: ClassVar = {
        "deployment_id": ["exact"],
        "node_name": ["exact"],
        "deleted_at": ["gte", "lte"],
    }
    ordering_fields: ClassVar = ["deleted_at", "started_at", "ended_at", "name"]
    search_fields: ClassVar = ["allocation_id", "deployment_name", "image"]
    ordering: ClassVar = ["-deleted_at", "allocation_id"]

    def get_queryset(self) -> QuerySet[AllocationTombstone]:
        return tombstones_visible_to(get_caller_identity(self.request))
