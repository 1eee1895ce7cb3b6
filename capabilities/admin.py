"""The read-only admin pages of identities, anchors and the audit log. Changes need a behavior."""

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from django import forms
from django.contrib import admin
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.contrib.admin.views.main import ChangeList
from django.db.models import Model, QuerySet
from django.http import HttpRequest
from django.utils.safestring import SafeString

from capabilities.models import Anchor, AuditEntry, AuditSeal, Context, Identity
from capabilities.paging import KeyPaginator

if TYPE_CHECKING:
    ModelAdmin = admin.ModelAdmin[Any]
else:
    ModelAdmin = admin.ModelAdmin


def build_fixed_values_filter(field: str, values: Iterable[str]) -> type[admin.SimpleListFilter]:
    """Return a filter by fixed values. Django's own filter would read every row to find the values that occur."""

    class OneOf(admin.SimpleListFilter):
        title = parameter_name = field

        def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, str]]:
            return [(value, value) for value in values]

        def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
            return queryset.filter(**{field: self.value()}) if self.value() else queryset

    return OneOf


class KeyChangeList(ChangeList):
    """A list that reads only the rows of its page, and only the columns that it shows."""

    def get_queryset(self, request: HttpRequest, exclude_parameters: Any = None) -> QuerySet[Any]:
        """Return the requested rows without the long documents that no list shows."""
        rows: QuerySet[Any] = super().get_queryset(request, exclude_parameters)
        return rows.defer(*getattr(self.model_admin, "list_left_out", ()))

    def get_results(self, request: HttpRequest) -> None:
        """Read the page through the paginator even if the list has only one page."""
        super().get_results(request)
        if not self.show_all and not self.multi_page:
            self.result_list = self.paginator.page(1).object_list
        if isinstance(self.model_admin, ReadOnlyAdmin):
            self.model_admin.prepare_rows(list(self.result_list))


class ReadOnlyAdmin(ModelAdmin):
    """Shows rows that only behaviors may add, change or delete, because the rows depend on each other."""

    show_full_result_count = False
    list_per_page = 25  # most of the time of an admin list goes into drawing its rows
    paginator = KeyPaginator
    list_left_out: tuple[str, ...] = ()
    # The effect of each destructive action on the rows that its confirmation lists.
    action_warnings: Mapping[str, str] = {}

    def prepare_rows(self, rows: Sequence[Model]) -> None:
        """Load what the columns need for all rows of a page. Most lists need nothing."""

    def describe_row(self, row: Any) -> str:
        """Return the name of a row in the confirmation of an action."""
        return str(row)

    def action_checkbox(self, obj: Model) -> SafeString:
        """Draw Django's checkbox with the row's name, which the confirmation shows."""
        name = self.describe_row(obj)
        attributes = {"class": "action-select", "aria-label": f"Select {name}", "data-name": name}
        return forms.CheckboxInput(attributes, lambda value: False).render(ACTION_CHECKBOX_NAME, str(obj.pk))

    def get_changelist(self, request: HttpRequest, **kwargs: Any) -> type[Any]:
        """Return the list that reads keys first."""
        return KeyChangeList

    def has_add_permission(self, request: HttpRequest) -> bool:
        return False

    def has_change_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False

    def has_delete_permission(self, request: HttpRequest, obj: Any = None) -> bool:
        return False


@admin.register(Identity)
class IdentityAdmin(ReadOnlyAdmin):
    """The DIDs that this site knows. Their sealed keys are never shown."""

    list_display = ["name", "kind", "did", "user", "created_at"]
    list_filter = ["kind"]
    list_select_related = ["user"]
    search_fields = ["name", "did"]
    exclude = ["sealed_key"]
    change_form_template = "admin/identity.html"


@admin.register(Anchor)
class AnchorAdmin(ReadOnlyAdmin):
    """Entries of the capability context."""

    list_display = ["context", "kind", "key", "expires_at", "created_at"]
    list_filter = ["kind", "context"]
    search_fields = ["key"]


@admin.register(Context)
class ContextAdmin(ReadOnlyAdmin):
    """Capability contexts other than the node's own."""

    list_display = ["name", "did", "key_name", "created_at"]
    search_fields = ["name", "did"]


@admin.register(AuditSeal)
class AuditSealAdmin(ReadOnlyAdmin):
    """Seals of the audit log, which `./dms activity verify` checks."""

    list_display = ["number", "entries", "last_at", "sealed_at", "digest"]
    exclude = ["leaves"]


@admin.register(AuditEntry)
class AuditEntryAdmin(ReadOnlyAdmin):
    """Entries of the audit log: who invoked which behavior, with which outcome."""

    list_display = ["at", "path", "outcome", "actor", "source", "remote_addr"]
    list_filter = ["outcome", "source"]
    search_fields = ["path", "actor"]
