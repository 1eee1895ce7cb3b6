"""REST resources of shares and jobs, read-only."""

from __future__ import annotations

from functools import cached_property
from typing import ClassVar

from django.db.models import QuerySet
from rest_framework import serializers, viewsets

from capabilities.caller import identity_of
from deployments.models import Job, Share
from deployments.selectors import visible_to
from node.peers.selectors.names import SiteNames


class ShareSerializer(serializers.ModelSerializer[Share]):
    """A share: the part of a deployment of this site that another site runs."""

    site_name = serializers.SerializerMethodField()

    def get_site_name(self, row: Share) -> str:
        """Return this site's name for the other site."""
        return self._names.name(row.site)

    @cached_property
    def _names(self) -> SiteNames:
        return SiteNames()

    class Meta:
        model = Share
        exclude = ("lease_until", "lease_token")


class JobSerializer(serializers.ModelSerializer[Job]):
    """A job: the part of another site's deployment that this site runs."""

    class Meta:
        model = Job
        exclude = ("told",)


class ShareViewSet(viewsets.ReadOnlyModelViewSet[Share]):
    """Shares: the parts of deployments that other sites run, how far each is, and when its site last reported."""

    capability: ClassVar = "/dms/node/deployment/info"
    serializer_class = ShareSerializer
    queryset = Share.objects.none()
    filterset_fields: ClassVar = {"deployment": ["exact"], "site": ["exact"], "state": ["exact"]}
    ordering_fields: ClassVar = ["created_at", "heard_at"]
    search_fields: ClassVar = ["site"]
    ordering: ClassVar = ["-created_at", "-pk"]

    def get_queryset(self) -> QuerySet[Share]:
        """Return the shares that the caller may see."""
        return Share.objects.filter(deployment__in=visible_to(identity_of(self.request)).values("pk"))


class JobViewSet(viewsets.ReadOnlyModelViewSet[Job]):
    """Jobs: the parts of other sites' deployments that this site runs."""

    capability: ClassVar = "/dms/node/deployment/info"
    serializer_class = JobSerializer
    queryset = Job.objects.none()
    filterset_fields: ClassVar = {"site": ["exact"], "over": ["exact"]}
    ordering_fields: ClassVar = ["confirmed_at"]
    search_fields: ClassVar = ["site"]
    ordering: ClassVar = ["-confirmed_at", "pk"]

    def get_queryset(self) -> QuerySet[Job]:
        """Return the jobs that the caller may see."""
        return Job.objects.filter(deployment__in=visible_to(identity_of(self.request)).values("pk"))
