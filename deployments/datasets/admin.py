"""The admin pages of datasets."""

from django.contrib import admin

from capabilities.admin import ReadOnlyAdmin
from deployments.models import Dataset, DatasetCopy, DatasetVersion


@admin.register(Dataset)
class DatasetAdmin(ReadOnlyAdmin):
    """Published volumes, and who may mount them."""

    list_display = ["name", "owner", "team", "for_site", "lent_machines"]
    list_select_related = ["owner", "team__organisation"]
    search_fields = ["name"]


@admin.register(DatasetVersion)
class DatasetVersionAdmin(ReadOnlyAdmin):
    """Their versions."""

    list_display = ["dataset", "number", "state", "size_bytes", "created_at", "note"]
    list_filter = ["state"]
    list_select_related = ["dataset"]
    search_fields = ["dataset__name", "digest"]


@admin.register(DatasetCopy)
class DatasetCopyAdmin(ReadOnlyAdmin):
    """The machines that have fetched a version."""

    list_display = ["digest", "node", "site", "used_at"]
    list_select_related = ["node"]
    search_fields = ["digest", "node__name"]
