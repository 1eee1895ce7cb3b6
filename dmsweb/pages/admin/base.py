"""The base class, cells and filters of the admin's main lists."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from django import forms
from django.contrib import admin
from django.contrib.admin.utils import flatten_fieldsets, label_for_field, quote
from django.db.models import Exists, Model, OuterRef, QuerySet
from django.http import HttpRequest, HttpResponse
from django.urls import reverse
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString

from capabilities.admin import ReadOnlyAdmin
from capabilities.models import Identity
from deployments.ensemble.job_defaults import SINGLE_JOB_NAME
from deployments.models import Allocation, Deployment
from deployments.rules import states
from dmsweb.pages.templatetags.panel import render_model_field
from node.models import Node
from node.pages.rules.formats import shorten_id

RELATED_ROWS_MAX = 10

DEPLOYMENT_CHOICES_MAX = 50


@dataclass(frozen=True, slots=True)
class RelatedTable:
    """The first rows of another table. Each cell is a pair of its column's label and its content."""

    title: str
    labels: list[str]
    rows: list[list[tuple[str, str]]]
    has_more: bool
    list_url: str


@dataclass(frozen=True, slots=True)
class RowAction:
    """An action of the list, offered on the page of one row."""

    name: str
    label: str
    warning: str


def build_related_table(
    title: str, rows: QuerySet[Any], columns: Sequence[str], list_url: str = ""
) -> RelatedTable:
    """Draw rows with columns of their own admin list. The first column links to each row."""
    model_admin = admin.site.get_model_admin(rows.model)
    first_rows = list(rows[: RELATED_ROWS_MAX + 1])
    shown_rows = first_rows[:RELATED_ROWS_MAX]
    if shown_rows and isinstance(model_admin, ReadOnlyAdmin):
        model_admin.prepare_rows(shown_rows)
    labels = [str(label_for_field(column, rows.model, model_admin)) for column in columns]

    def render_row(row: Model) -> list[tuple[str, str]]:
        first, *others = (
            getattr(model_admin, column)(row)
            if hasattr(model_admin, column)
            else render_model_field(row, column)
            for column in columns
        )
        return list(zip(labels, [render_row_link(row, first), *others], strict=True))

    has_more = len(first_rows) > RELATED_ROWS_MAX
    return RelatedTable(title, labels, [render_row(row) for row in shown_rows], has_more, list_url)


class DetailedAdmin[Details](ReadOnlyAdmin):
    """An admin whose columns need data that no foreign key leads to, so `list_select_related` cannot load it."""

    change_form_template = "admin/detail.html"
    editable_fields: tuple[str, ...] = ()
    # The help of the fields that the admin computes. Model fields bring their own.
    help_texts: Mapping[str, str] = {}

    def load_details(self, rows: Sequence[Any]) -> list[Details]:
        """Return the details of each row, with a fixed number of queries."""
        raise NotImplementedError

    def format_title(self, row: Any) -> str:
        """Return the heading of a row's page."""
        return str(row)

    def list_related_tables(self, row: Any) -> Iterable[RelatedTable]:
        """Return the tables on a row's page. The page leaves out the empty ones."""
        return ()

    def list_row_actions(self, row: Any) -> Iterable[str]:
        """Return the names of the actions that make sense in the row's state."""
        return ()

    def prepare_rows(self, rows: Sequence[Model]) -> None:
        """Cache the details on the rows, because all requests share the admin object."""
        for row, details in zip(rows, self.load_details(rows), strict=True):
            vars(row)["admin_details"] = details

    def get_details(self, row: Model) -> Details:
        """Return the details of a row. Outside a list, the first call loads them."""
        if "admin_details" not in vars(row):
            self.prepare_rows([row])
        details: Details = vars(row)["admin_details"]
        return details

    def get_fieldsets(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        """Fold the model fields that no group names into a last group, so that new fields need no entry here."""
        groups = list(self.fieldsets or ())
        placed = {*flatten_fieldsets(groups), *(self.exclude or ())}
        others = [field.name for field in self.opts.fields if field.name not in placed]
        return [*groups, ("Internals", {"fields": others, "classes": ["collapse"]})]

    def get_readonly_fields(self, request: HttpRequest, obj: Any = None) -> list[Any]:
        """Return all fields except `editable_fields`."""
        names = flatten_fieldsets(self.get_fieldsets(request, obj))
        return [name for name in names if name not in self.editable_fields]

    def get_form(self, request: HttpRequest, obj: Any = None, change: bool = False, **kwargs: Any) -> Any:
        """Return the form with the help of the computed fields."""
        return super().get_form(request, obj, change, help_texts=self.help_texts, **kwargs)

    def render_change_form(
        self,
        request: HttpRequest,
        context: dict[str, Any],
        add: bool = False,
        change: bool = False,
        form_url: str = "",
        obj: Any = None,
    ) -> HttpResponse:
        """Add the title, the actions and the related rows to the page."""
        labels = dict(self.get_action_choices(request))
        context |= {
            "title": self.format_title(obj),
            "subtitle": None,
            "row_description": self.describe_row(obj),
            "row_actions": [
                RowAction(name, labels[name], self.action_warnings.get(name, ""))
                for name in self.list_row_actions(obj)
            ],
            "related_tables": [table for table in self.list_related_tables(obj) if table.rows],
        }
        return super().render_change_form(request, context, add, change, form_url, obj)


def render_link(url: str, text: object) -> SafeString:
    """Draw a link."""
    return format_html('<a href="{}">{}</a>', url, text)


def render_links(links: Iterable[tuple[str, object]]) -> SafeString:
    """Draw pairs of address and text as links in a row."""
    return format_html(
        '<div class="panel-links">{}</div>', format_html_join(" ", '<a href="{}">{}</a>', links)
    )


def render_with_note(content: str, note: str) -> SafeString:
    """Draw the content of a cell above a line of small print."""
    return format_html('<div>{}<div class="small text-secondary">{}</div></div>', content, note)


def render_row_link(row: Model, text: str) -> SafeString:
    """Draw a link to the admin page of a row."""
    route = f"admin:{row._meta.app_label}_{row._meta.model_name}_change"
    return render_link(reverse(route, args=[quote(row.pk)]), text)


def render_deployment_link(deployment: Deployment) -> SafeString:
    """Draw a link to a deployment's page in the dashboard."""
    return render_link(reverse("deployment", args=[deployment.pk]), deployment.name)


def format_identity_name(identity: Identity) -> str:
    """Return the name of an identity, or else its shortened DID."""
    return shorten_id(identity.did) if identity.name in ("", identity.did) else identity.name


def render_identity_link(identity: Identity) -> SafeString:
    """Draw a link to an identity, whose page leads to its allocations, ports and tokens."""
    return render_row_link(identity, format_identity_name(identity))


def render_node_link(node: Node) -> SafeString:
    """Draw a link to a node. Those of other sites have no admin page, so they lead to the pool."""
    if node.site:
        return format_html('<a class="other-site" href="{}">{}</a>', reverse("nodes"), node.name)
    return render_row_link(node, node.name)


def format_allocation_name(allocation: Allocation) -> str:
    """Return the name of a service or task. All single jobs share one name, so they take their deployment's."""
    return allocation.deployment.name if allocation.name == SINGLE_JOB_NAME else allocation.name


def format_allocation_title(allocation: Allocation) -> str:
    """Return a name that needs no context, such as `web of shop`."""
    name, deployment_name = format_allocation_name(allocation), allocation.deployment.name
    return name if name == deployment_name else f"{name} of {deployment_name}"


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
