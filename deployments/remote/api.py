"""REST resources of parts and jobs, read-only. The API calls a part a share."""

from functools import cached_property
from typing import ClassVar

from django.db.models import QuerySet
from drf_spectacular.utils import extend_schema_serializer
from rest_framework import serializers, viewsets

from capabilities.caller import get_caller_identity
from capabilities.rules.refusal import ProblemDocument
from deployments.formats.answers import GivenPort
from deployments.models import Allocation, Job, Part
from deployments.remote.selectors import group_part_instances_by_node
from deployments.selectors import visible_to
from node.peers.selectors.names import SiteNames


@extend_schema_serializer(component_name="Share")
class PartSerializer(serializers.ModelSerializer[Part]):
    """The part of a deployment of this site that another site runs."""

    site_name = serializers.SerializerMethodField()
    nodes = serializers.SerializerMethodField(help_text="Ensemble node to the id of the node that has it.")
    ports = serializers.SerializerMethodField(help_text="Allocation to the ports it was given.")
    host = serializers.SerializerMethodField(help_text="Where its public ports are.")

    def get_nodes(self, row: Part) -> dict[str, str]:
        """Return the node of each ensemble node."""
        return {instance.ensemble_node: str(instance.node_id) for instance in self._list_instances(row)}

    def get_ports(self, row: Part) -> dict[str, list[GivenPort]]:
        """Return the ports of each allocation."""
        return {
            instance.name: [port | {"host": instance.host} for port in instance.ports]
            for instance in self._list_instances(row)
        }

    def get_host(self, row: Part) -> str:
        """Return the host of its first allocation."""
        return next((instance.host for instance in self._list_instances(row)), "")

    def _list_instances(self, row: Part) -> list[Allocation]:
        return [instance for instances in self._instances_by_part[row.pk].values() for instance in instances]

    @cached_property
    def _instances_by_part(self) -> dict[int, dict[str, list[Allocation]]]:
        serialized = self.root.instance
        return group_part_instances_by_node(
            [serialized] if isinstance(serialized, Part) else list(serialized or ())
        )

    def get_site_name(self, row: Part) -> str:
        """Return this site's name for the other site."""
        return self._site_names.name(row.site)

    @cached_property
    def _site_names(self) -> SiteNames:
        return SiteNames()

    shapes: ClassVar = {"problem": ProblemDocument}

    class Meta:
        model = Part
        exclude = ("lease_until", "lease_token", "slack", "former_addresses")


class JobSerializer(serializers.ModelSerializer[Job]):
    """A job: the part of another site's deployment that this site runs."""

    class Meta:
        model = Job
        exclude = ("digest",)


class PartViewSet(viewsets.ReadOnlyModelViewSet[Part]):
    """The parts of deployments that other sites run, how far each is, and when its site last reported."""

    capability: ClassVar = "/dms/node/deployment/info"
    serializer_class = PartSerializer
    queryset = Part.objects.none()
    filterset_fields: ClassVar = {"deployment": ["exact"], "site": ["exact"], "state": ["exact"]}
    ordering_fields: ClassVar = ["created_at", "heard_at"]
    search_fields: ClassVar = ["site"]
    ordering: ClassVar = ["-created_at", "-pk"]

    def get_queryset(self) -> QuerySet[Part]:
        """Return the parts that the caller may see."""
        return Part.objects.filter(deployment__in=visible_to(get_caller_identity(self.request)).values("pk"))


class JobViewSet(viewsets.ReadOnlyModelViewSet[Job]):
    """The parts of other sites' deployments that this site runs."""

    capability: ClassVar = "/dms/node/deployment/info"
    serializer_class = JobSerializer
    queryset = Job.objects.none()
    filterset_fields: ClassVar = {"site": ["exact"], "over": ["exact"]}
    ordering_fields: ClassVar = ["confirmed_at"]
    search_fields: ClassVar = ["site"]
    ordering: ClassVar = ["-confirmed_at", "pk"]

    def get_queryset(self) -> QuerySet[Job]:
        """Return the jobs that the caller may see."""
        return Job.objects.filter(deployment__in=visible_to(get_caller_identity(self.request)).values("pk"))
