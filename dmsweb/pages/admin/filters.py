"""Filters that the main lists share."""

from collections.abc import Iterable
from typing import Any

from django import forms
from django.contrib import admin
from django.db.models import Exists, Model, OuterRef, QuerySet
from django.http import HttpRequest

from capabilities.models import Identity
from deployments.models import Allocation, Deployment
from deployments.rules import states
from node.models import Node

DEPLOYMENT_CHOICES_MAX = 50


class ChoiceFilter(admin.SimpleListFilter):
    """A filter for which a value outside its choices matches no row."""

    def list_choices(self) -> Iterable[tuple[str, str]]:
        """Return the values with their labels."""
        raise NotImplementedError

    def filter_rows(self, rows: QuerySet[Any], value: str) -> QuerySet[Any]:
        """Return the rows that match one of the values."""
        raise NotImplementedError

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, str]]:
        """Return the choices of the menu."""
        return list(self.list_choices())

    def has_output(self) -> bool:
        """Stay in effect without choices. Django would drop the filter, and list all rows."""
        return bool(self.lookup_choices or self.value())

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        """Return the rows that match the chosen value."""
        value = self.value()
        if not value:
            return queryset
        return self.filter_rows(queryset, value) if value in dict(self.lookup_choices) else queryset.none()


class RelatedFilter(ChoiceFilter):
    """A filter by a related row. Its menu has only the likely rows, but a link may name any."""

    model: type[Model]

    def list_likely_rows(self) -> Iterable[Model]:
        """Return the rows of the menu."""
        raise NotImplementedError

    def list_choices(self) -> Iterable[tuple[str, str]]:
        """Return the likely rows and the chosen one."""
        field = forms.ModelChoiceField(self.model._base_manager.all(), required=False)
        try:
            chosen = field.clean(self.value())
        except forms.ValidationError:
            chosen = None
        return {str(row.pk): str(row) for row in (*self.list_likely_rows(), chosen) if row}.items()

    def filter_rows(self, rows: QuerySet[Any], value: str) -> QuerySet[Any]:
        """Return the rows that refer to the chosen one."""
        return rows.filter(**{str(self.parameter_name): value})


class DeploymentFilter(RelatedFilter):
    """Filters by deployment. The search finds those that the menu lacks."""

    title = parameter_name = "deployment"
    model = Deployment

    def list_likely_rows(self) -> Iterable[Model]:
        """Return the newest unfinished deployments."""
        unfinished = Deployment.objects.filter(status__in=states.UNFINISHED)
        return unfinished.only("name").order_by("-created_at")[:DEPLOYMENT_CHOICES_MAX]


class OwnerFilter(RelatedFilter):
    """Filters by owner."""

    title = parameter_name = "owner"
    model = Identity

    def list_likely_rows(self) -> Iterable[Model]:
        """Return the people and sites that own an allocation."""
        return Identity.objects.filter(Exists(Allocation.objects.filter(owner=OuterRef("pk")))).order_by(
            "name"
        )


class NodeFilter(RelatedFilter):
    """Filters by node."""

    title = parameter_name = "node"
    model = Node

    def list_likely_rows(self) -> Iterable[Model]:
        """Return the nodes of any site that have an allocation."""
        nodes = Node.known.filter(Exists(Allocation.objects.filter(node=OuterRef("pk"))))
        return nodes.only("name").order_by("name")
