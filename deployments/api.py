"""REST resources of deployments and their timelines."""

from contextlib import suppress
from dataclasses import asdict
from datetime import UTC
from typing import Any, ClassVar, TypedDict

from django.db.models import F, Q, QuerySet
from django.http import HttpResponseBase
from django.utils import timezone
from django.utils.functional import cached_property
from drf_spectacular.utils import OpenApiParameter, extend_schema, extend_schema_field
from rest_framework import serializers, viewsets
from rest_framework.decorators import action
from rest_framework.exceptions import MethodNotAllowed
from rest_framework.request import Request
from rest_framework.response import Response

from capabilities.caller import detect_request_source, get_caller_identity
from capabilities.rules.refusal import Refusal
from deployments.addresses.selectors import Publication, group_publications
from deployments.chains.rest import PredecessorNamesMixin
from deployments.comparisons.selectors import describe_namesakes
from deployments.costs.services.prices import sum_hourly_price
from deployments.formats.answers import Doubt, GivenPort, PublicPort, Reason
from deployments.formats.manifest import Manifest
from deployments.jobs.api import JobPeriodsSerializer
from deployments.jobs.selectors import JobProgress, Progress, load_job_periods, load_job_progress
from deployments.manifest import build_deployment_manifest
from deployments.messages import PUBLIC_HELP
from deployments.models import LIST_DEFERRED_FIELDS, Allocation, Deployment, DeploymentEvent
from deployments.notices.last_seen import record_owner_view
from deployments.pages.listing import derive_listed_state, load_lost_parts
from deployments.queue.services.queue import QueuePosition, compute_queue_positions
from deployments.results.api import (
    FILE_PARAMETER,
    RESULTS_PARAMETERS,
    RESULTS_RESPONSES,
    require_final_allocation,
    send_attempt_results,
    send_results,
)
from deployments.rules import states
from deployments.selectors import (
    READ_RESULTS,
    deployment_get,
    events_visible_to,
    list_placement_warnings,
    sum_needed_resources,
    visible_to,
)
from deployments.services.succession import find_succession_status
from deployments.services.unconfirmed_ends import list_unreached_hosts
from deployments.sharing.checks import format_visible_command, get_visible_ensemble, get_visible_source
from deployments.updates.api import UpdateSerializer
from deployments.updates.selectors import UPDATE, find_active_update
from node.machines.api import AllocationId
from node.machines.rules.gpus import GpuDocument
from node.pages.lists import ExportMixin, build_paginated_response, paginated_action
from node.pages.rest_actions import BehaviorAction, BehaviorViewSet, RequestFields
from node.pages.rest_fields import NAME_LOOKUP, STATE_HELP, schema_from_return_type
from node.pages.rules.states import get_state_label
from node.peers.selectors.names import SiteNames
from node.profile.rules.money import TotalDocument

VERSION_HELP = "The number of the version that is wanted."
ROW_ACTIONS = {
    "get": "retrieve",
    "head": "retrieve",
    "put": "update",
    "patch": "partial_update",
    "delete": "destroy",
}


class Needed(TypedDict, total=False):
    """The resources that a deployment needs; empty when it has ended."""

    cpu_cores: float
    ram_bytes: int
    disk_bytes: int
    gpus: list[GpuDocument]


class Machine(TypedDict):
    """A node, and the name of its site, which is empty for this one."""

    node: str
    site_name: str


class DeploymentSerializer(serializers.ModelSerializer[Deployment]):
    """A deployment as lists show it."""

    # Fields of related rows come from `DeploymentViewSet.page_annotations`.
    owner = serializers.CharField(source="owner_did", read_only=True)
    orchestrator = serializers.CharField(source="orchestrator_name", read_only=True)
    job_of = serializers.SerializerMethodField(
        help_text="Name of the site that orchestrates it; empty for this site."
    )
    queue_place = serializers.SerializerMethodField()
    queue_length = serializers.SerializerMethodField()
    queue_why = serializers.SerializerMethodField(
        help_text="Why it has this place; empty if it does not wait."
    )
    owner_name = serializers.CharField(read_only=True)
    version = serializers.IntegerField(source="version_number", read_only=True, help_text=VERSION_HELP)
    needed = serializers.SerializerMethodField()
    public = serializers.SerializerMethodField(help_text=PUBLIC_HELP)

    machines = serializers.SerializerMethodField(
        help_text="The machines of its allocations: node, and site_name, which is empty for this site."
    )
    ports = serializers.SerializerMethodField(help_text="The public ports of its running allocations.")
    state = serializers.SerializerMethodField(help_text=STATE_HELP)
    progress = serializers.SerializerMethodField(
        help_text="The newest progress bar of a job. Null without one, or without the right to read the logs."
    )
    differences = serializers.SerializerMethodField(
        help_text="The arguments and variables that tell a job from those of the same name on this page of a list."
    )

    def get_differences(self, row: Deployment) -> str:
        """Return what tells the job from its namesakes, such as `LR=0.01`."""
        return self._differences_by_deployment.get(row.pk, "")

    @cached_property
    def _differences_by_deployment(self) -> dict[str, str]:
        rows: list[Deployment] = getattr(self.parent, "instance", None) or []
        return describe_namesakes(get_caller_identity(self.context["request"]), rows)

    @schema_from_return_type
    def get_progress(self, row: Deployment) -> Progress | None:
        """Return how far the job is."""
        progress = self._progress_by_deployment.get(row.pk)
        return progress.to_document() if progress else None

    @cached_property
    def _progress_by_deployment(self) -> dict[str, JobProgress]:
        """The progress of all rows of the page, or of the one row."""
        rows: list[Any] = getattr(self.parent, "instance", None) or [self.instance]
        return load_job_progress(get_caller_identity(self.context["request"]), rows)

    def get_state(self, row: Deployment) -> str:
        """Return the word that the list of deployments shows."""
        lost = any(
            (row.pk, instance.node__site) in self._lost_parts
            for instance in self._instances_by_deployment.get(row.pk, ())
            if instance.node__site and instance.status == Allocation.Status.RUNNING
        )
        return get_state_label(
            derive_listed_state(row, queued=self._find_queue_position(row) is not None, lost=lost)
        )

    @cached_property
    def _lost_parts(self) -> set[tuple[str, str]]:
        """Those of the whole page. Only a page with work on other sites reads them."""
        return load_lost_parts(list(self._instances_by_deployment))

    @schema_from_return_type
    def get_machines(self, row: Deployment) -> list[Machine]:
        """Return the machines on which it runs, or has run last."""
        places = sorted(
            {
                (instance.node__site, instance.node__name)
                for instance in self._instances_by_deployment.get(row.pk, ())
            }
        )
        return [{"node": node, "site_name": self._site_names.name(site)} for site, node in places]

    @schema_from_return_type
    def get_ports(self, row: Deployment) -> list[GivenPort]:
        """Return the ports that lead to it now."""
        running = (
            instance
            for instance in self._instances_by_deployment.get(row.pk, ())
            if instance.status == Allocation.Status.RUNNING
        )
        return [port for instance in running for port in instance.ports]

    @cached_property
    def _instances_by_deployment(self) -> dict[str, list[Any]]:
        """The places of the serving instances of all rows of the page, or of the one row."""
        keys = [row.pk for row in getattr(self.parent, "instance", None) or [self.instance]]
        rows = Allocation.objects.filter(deployment__in=keys, current=True).order_by("name")
        by_deployment: dict[str, list[Any]] = {}
        for instance in rows.values_list(
            "deployment_id", "node__site", "node__name", "status", "ports", named=True
        ):
            by_deployment.setdefault(instance.deployment_id, []).append(instance)
        return by_deployment

    @schema_from_return_type
    def get_public(self, row: Deployment) -> list[PublicPort]:
        """Return its publications."""
        return [publication.document() for publication in self._publications.get(row.pk, ())]

    @cached_property
    def _publications(self) -> dict[str, list[Publication]]:
        """The publications of all rows of the page, or of the one row."""
        return group_publications(row.pk for row in getattr(self.parent, "instance", None) or [self.instance])

    @schema_from_return_type
    def get_needed(self, row: Deployment) -> Needed:
        """Return what it needs: `cpu_cores`, `ram_bytes`, `disk_bytes`, `gpus`; empty when it has ended."""
        needed = sum_needed_resources(row)
        return {**needed.view()} if needed else {}

    def get_queue_place(self, row: Deployment) -> int | None:
        """Return the place in the queue; null if the deployment does not wait."""
        place = self._find_queue_position(row)
        return place.number if place else None

    def get_queue_length(self, row: Deployment) -> int | None:
        """Return the length of the queue; null if the deployment does not wait."""
        place = self._find_queue_position(row)
        return place.of if place else None

    def get_queue_why(self, row: Deployment) -> str:
        """Return why the deployment has its place in the queue."""
        place = self._find_queue_position(row)
        return place.why if place else ""

    def get_job_of(self, row: Deployment) -> str:
        """Return the name of the site that orchestrates it; empty for this site."""
        return self._site_names.name(row.site)

    @cached_property
    def _site_names(self) -> SiteNames:
        return SiteNames()

    @cached_property
    def _queue_positions(self) -> dict[str, QueuePosition | None]:
        return {}

    def _find_queue_position(self, row: Deployment) -> QueuePosition | None:
        if row.queued_at is None:
            return None
        if row.pk not in self._queue_positions:
            # Look up all rows of the page at once.
            self._queue_positions[row.pk] = None
            self._queue_positions |= compute_queue_positions(getattr(self.parent, "instance", None) or [row])
        return self._queue_positions[row.pk]

    shapes: ClassVar = {
        "metadata": dict[str, str],
        "reasons": list[Reason],
        "reason_fields": dict[str, Any],
    }

    class Meta:
        model = Deployment
        # Without a fixed zone, each value looks up the current one.
        extra_kwargs: ClassVar = {
            name: {"default_timezone": UTC}
            for name in ("deadline_at", "created_at", "updated_at", "running_at", "completed_at")
        }
        fields: tuple[str, ...] = (
            "id",
            "name",
            "owner",
            "owner_name",
            "orchestrator",
            "site",
            "job_of",
            "version",
            "desired",
            "status",
            "state",
            "outcome",
            "reason",
            "reason_code",
            "reason_fields",
            "needed",
            "public",
            "machines",
            "ports",
            "only_tasks",
            "progress",
            "differences",
            "attempt",
            "metadata",
            "awaits",
            "asleep_at",
            "waits_for_machine",
            "queued_at",
            "queue_until",
            "queue_place",
            "queue_length",
            "queue_why",
            "deadline_at",
            "created_at",
            "updated_at",
            "running_at",
            "completed_at",
        )


class DeploymentDetailSerializer(DeploymentSerializer):
    """A deployment with its ensemble, its manifest and the reasons for its status."""

    owner = serializers.CharField(source="owner.did", read_only=True)
    owner_name = serializers.CharField(source="owner.name", read_only=True)
    orchestrator = serializers.CharField(source="orchestrator.name", read_only=True)
    version = serializers.IntegerField(source="version.number", read_only=True, help_text=VERSION_HELP)
    team = serializers.CharField(read_only=True, allow_null=True, help_text="The team that shares it.")
    source = serializers.SerializerMethodField(  # type: ignore[assignment]
        help_text="The YAML as submitted. Somebody who may only watch gets the ensemble without its values."
    )
    ensemble = serializers.SerializerMethodField(
        help_text="The parsed ensemble (V1). Its values are *** for somebody who may only watch."
    )
    manifest = serializers.SerializerMethodField()
    command = serializers.SerializerMethodField(
        help_text="A job's command, as typed in a shell. Empty for an image's own command and other deployments."
    )
    machines_allowed = serializers.CharField(
        source="machines", read_only=True, help_text="Whose machines it may use: any, accepted or own."
    )
    price = serializers.SerializerMethodField(
        help_text="The sum of its bids for an hour: amounts by currency, unpriced (parts without a price), words."
    )
    unreached = serializers.SerializerMethodField(
        help_text="Sites and nodes that could not be told yet to stop their part of the deployment."
    )
    warnings = serializers.SerializerMethodField(
        help_text="Warnings about the places of its allocations: path, line, column, message, hint."
    )

    succession = serializers.SerializerMethodField(
        help_text="How its replacement, or that of its former version, stands: other (an id), words. Null without one."
    )

    update = serializers.SerializerMethodField(help_text="The update that is under way; null without one.")  # type: ignore[assignment]

    @extend_schema_field(UpdateSerializer(allow_null=True))
    def get_update(self, row: Deployment) -> dict[str, Any] | None:
        """Return the update that is under way."""
        course = find_active_update(row)
        return UpdateSerializer(course).data if course else None

    def get_command(self, row: Deployment) -> str:
        """Return the command of a job."""
        return format_visible_command(get_caller_identity(self.context["request"]), row)

    def get_source(self, row: Deployment) -> str:
        """Return its text."""
        return get_visible_source(get_caller_identity(self.context["request"]), row)

    @extend_schema_field(serializers.JSONField())
    def get_ensemble(self, row: Deployment) -> dict[str, object]:
        """Return its ensemble."""
        return get_visible_ensemble(get_caller_identity(self.context["request"]), row)

    def get_succession(self, row: Deployment) -> dict[str, str] | None:
        """Return how the last replacement stands."""
        succession = find_succession_status(row, get_caller_identity(self.context["request"]))
        return asdict(succession) if succession else None

    @schema_from_return_type
    def get_warnings(self, row: Deployment) -> list[Doubt]:
        """Return the warnings about its placement."""
        return [problem.document() for problem in list_placement_warnings(row)]

    def get_unreached(self, row: Deployment) -> list[str]:
        """Return the names of the sites and nodes that could not be told yet to stop."""
        return list_unreached_hosts(row)

    @schema_from_return_type
    def get_price(self, row: Deployment) -> TotalDocument:
        """Return what it costs for an hour."""
        return sum_hourly_price(row).document()

    @schema_from_return_type
    def get_manifest(self, row: Deployment) -> Manifest:
        """Return the manifest: each allocation with its node, address and ports."""
        return build_deployment_manifest(row, get_caller_identity(self.context["request"]))

    class Meta(DeploymentSerializer.Meta):
        fields = (
            *DeploymentSerializer.Meta.fields,
            "team",
            "reasons",
            "unreached",
            "warnings",
            "succession",
            "update",
            "command",
            "source",
            "ensemble",
            "manifest",
            "machines_allowed",
            "price",
        )


class EventSerializer(serializers.ModelSerializer[DeploymentEvent]):
    """One line of a deployment's timeline."""

    deployment_id = serializers.CharField(read_only=True)
    allocation_id = AllocationId(allow_null=True)

    shapes: ClassVar = {"fields": dict[str, Any]}

    class Meta:
        model = DeploymentEvent
        fields = (
            "id",
            "at",
            "deployment_id",
            "allocation_id",
            "actor",
            "kind",
            "text",
            "code",
            "fields",
            "data",
        )


class DeploymentViewSet(PredecessorNamesMixin, BehaviorViewSet, viewsets.ReadOnlyModelViewSet[Deployment]):
    """Deployments: ensembles that were submitted, by you or by those who share them with you."""

    capability: ClassVar = {
        "events": "/dms/node/deployment/info",
        "periods": "/dms/node/deployment/info",
        "results": READ_RESULTS,
        "earlier_results": READ_RESULTS,
        "": "/dms/node/deployment/list",
    }
    verbs: ClassVar = {
        "create": BehaviorAction("/dms/node/deployment/new"),
        "stop": BehaviorAction("/dms/node/deployment/shutdown"),
        "start": BehaviorAction("/dms/node/deployment/start"),
        "move": BehaviorAction("/dms/node/deployment/move"),
        "restart": BehaviorAction("/dms/node/allocation/restart"),
        "update": BehaviorAction(UPDATE),
        "plan": BehaviorAction(f"{UPDATE}/plan"),
        "rollback": BehaviorAction(f"{UPDATE}/rollback"),
        "scale": BehaviorAction(f"{UPDATE}/scale"),
        "promote": BehaviorAction(f"{UPDATE}/promote"),
        "cancel": BehaviorAction(f"{UPDATE}/cancel"),
        "difference": BehaviorAction("/dms/node/deployment/info/difference"),
        "partial_update": BehaviorAction("/dms/node/deployment/team"),
        "destroy": BehaviorAction("/dms/node/deployment/delete"),
    }
    addressed = ("id", "found_by")
    serializer_class = DeploymentSerializer
    queryset = Deployment.objects.none()
    # A last part `events` is the action, so that name needs `events/?owner=`.
    lookup_value_regex = NAME_LOOKUP
    filterset_fields: ClassVar = {
        "status": ["exact", "in"],
        "outcome": ["exact", "in"],
        "name": ["exact"],
        "only_tasks": ["exact"],
        "series": ["exact"],
        "site": ["exact"],
        "queued_at": ["isnull"],
        "asleep_at": ["isnull"],
        "created_at": ["gte", "lte"],
        "updated_at": ["gte", "lte"],
    }
    ordering_fields: ClassVar = ["created_at", "updated_at", "name", "status"]
    search_fields: ClassVar = ["name", "^id"]
    ordering: ClassVar = ["-created_at", "-pk"]
    # Plain values: `select_related` would build three more model objects for each row.
    page_annotations: ClassVar = {
        "owner_did": F("owner__did"),
        "owner_name": F("owner__name"),
        "orchestrator_name": F("orchestrator__name"),
        "version_number": F("version__number"),
    }

    def search_also(self, word: str) -> Q:
        """Search in reasons too, but only where the status has one: that avoids reading all other rows."""
        matching = Deployment.objects.filter(status__in=states.WITH_REASON, reason__icontains=word)
        return Q(pk__in=matching.values("pk"))

    def get_queryset(self) -> QuerySet[Deployment]:
        """Return the deployments that the caller may see; lists leave out the long columns."""
        rows = visible_to(get_caller_identity(self.request))
        if self.action != "list":
            return rows
        if not self.request.query_params.get("series"):
            rows = rows.filter(series="")
        return rows.defer(*LIST_DEFERRED_FIELDS)

    def get_serializer_class(self) -> type[serializers.BaseSerializer[Any]]:
        """Return the serializer of a list or of one deployment."""
        return DeploymentDetailSerializer if self.action == "retrieve" else super().get_serializer_class()

    @property
    def key(self) -> str:
        """The deployment's id, the beginning of its id, its name, or `owner/name`."""
        owner = self.request.query_params.get("owner") if self.detail else ""
        return f"{owner}/{super().key}" if owner else super().key

    def get_object(self) -> Deployment:
        """Return the deployment of the address."""
        deployment = deployment_get(get_caller_identity(self.request), self.key)
        # A program that polls is no person who looks.
        if self.action == "retrieve" and detect_request_source(self.request) == "cli":
            record_owner_view(get_caller_identity(self.request), deployment)
        return deployment

    def identify_created_row(self, fields: RequestFields, result: RequestFields) -> tuple[str, bool]:
        """Return the id of the new deployment."""
        return result["ensemble_id"], True

    def http_method_not_allowed(self, request: Any, *args: Any, **kwargs: Any) -> Response:
        """Take `OWNER/stop` for a deployment called like an action, if there is one: actions have only POST."""
        name = self.action_map.get("post")
        if self.detail and name and request.method.lower() in ROW_ACTIONS:
            self.kwargs["pk"] = f"{super().key}/{name}"
            if self._exists():
                self.action = ROW_ACTIONS[request.method.lower()]
                self.check_permissions(request)
                response: Response = getattr(self, self.action)(request)
                return response
        raise MethodNotAllowed(request.method)

    def _exists(self) -> bool:
        with suppress(Refusal):
            return bool(self.get_object())
        return False

    @extend_schema(
        parameters=[
            OpenApiParameter("allocation", str, description="Its name; needed if several have results."),
            *RESULTS_PARAMETERS,
        ],
        responses=RESULTS_RESPONSES,
    )
    @action(detail=True, filterset_fields=(), search_fields=())
    def results(self, request: Request, pk: str = "") -> HttpResponseBase:
        """Download the results as a tar archive. Until they are there, the response is 503 with Retry-After."""
        deployment = deployment_get(get_caller_identity(request), self.key, to=READ_RESULTS)
        return send_results(
            request, require_final_allocation(deployment, request.query_params.get("allocation", ""))
        )

    @extend_schema(
        parameters=[
            OpenApiParameter("attempt", int, required=True, description="The number of the attempt."),
            OpenApiParameter("allocation", str, description="Its name; needed if several have results."),
            FILE_PARAMETER,
        ],
        responses=RESULTS_RESPONSES,
    )
    @action(detail=True, url_path="results/earlier", filterset_fields=(), search_fields=())
    def earlier_results(self, request: Request, pk: str = "") -> HttpResponseBase:
        """Download the results of an earlier attempt as a tar archive."""
        return send_attempt_results(
            request, deployment_get(get_caller_identity(request), self.key, to=READ_RESULTS)
        )

    @extend_schema(
        parameters=[
            OpenApiParameter(
                "trim", bool, description="End with the job, and not when the site learned of its end."
            )
        ],
        responses=JobPeriodsSerializer,
    )
    @action(detail=True, url_path="job/periods", filterset_fields=(), search_fields=())
    def periods(self, request: Request, pk: str = "") -> Response:
        """Return where and when a job ran, and why it waited. Only a deployment of one task has periods."""
        trim = request.query_params.get("trim") in serializers.BooleanField.TRUE_VALUES
        periods = load_job_periods(self.get_object(), timezone.now(), trim=trim)
        return Response(JobPeriodsSerializer(periods).data)

    @paginated_action(EventSerializer)
    def events(self, request: Request, pk: str = "") -> Response:
        """List the deployment's timeline, oldest first."""
        return build_paginated_response(self, self.get_object().events.order_by("at", "id"))


class EventViewSet(PredecessorNamesMixin, ExportMixin, viewsets.ReadOnlyModelViewSet[DeploymentEvent]):
    """The timelines of all deployments together."""

    capability: ClassVar = "/dms/node/deployment/info"
    serializer_class = EventSerializer
    queryset = DeploymentEvent.objects.none()
    filterset_fields: ClassVar = {
        "deployment": ["exact"],
        "allocation": ["exact"],
        "actor": ["exact"],
        "kind": ["exact", "in"],
        "at": ["gte", "lte"],
    }
    ordering_fields: ClassVar = ["at", "id"]
    search_fields: ClassVar = ["text"]
    ordering: ClassVar = ["-at", "-id"]

    def get_queryset(self) -> QuerySet[DeploymentEvent]:
        """Return the timeline lines that the caller may see."""
        return events_visible_to(get_caller_identity(self.request))
