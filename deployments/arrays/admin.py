"""The admin pages of arrays and their tasks."""

from django.contrib import admin

from capabilities.admin import ReadOnlyAdmin
from deployments.models import Array, ArrayTask


@admin.register(Array)
class ArrayAdmin(ReadOnlyAdmin):
    """Arrays with the numbers of their tasks."""

    list_display = ["name", "owner", "state", "total", "running", "done", "failed", "created_at"]
    list_filter = ["state"]
    list_select_related = ["owner"]
    search_fields = ["name", "^id"]


@admin.register(ArrayTask)
class ArrayTaskAdmin(ReadOnlyAdmin):
    """The tasks of all arrays."""

    list_display = ["__str__", "state", "tries", "exit_code", "ended_at", "reason"]
    list_filter = ["state"]
    search_fields = ["^array__id"]
