"""The rows of usage in the admin."""

from django.contrib import admin

from capabilities.admin import ReadOnlyAdmin
from deployments.models import Sleep, TrafficHour, UsageHour


@admin.register(UsageHour)
class UsageHourAdmin(ReadOnlyAdmin):
    """The use of each deployment in each hour; the page "Usage" adds it up."""

    list_display = ["hour", "deployment_name", "owner", "team", "node", "cpu_ms", "ram_mib_s", "gpu_held_s"]
    list_select_related = ["owner", "team__organisation", "node"]
    search_fields = ["deployment_name", "owner__name"]
    date_hierarchy = "hour"


@admin.register(Sleep)
class SleepAdmin(ReadOnlyAdmin):
    """The room that sleeping deployments have left to others."""

    list_display = ["began_at", "ended_at", "deployment_key", "owner", "node"]
    list_select_related = ["owner", "node"]


@admin.register(TrafficHour)
class TrafficHourAdmin(ReadOnlyAdmin):
    """The requests to each service in each hour."""

    list_display = ["hour", "deployment", "service", "token_key", "requests", "refused", "failed"]
    list_select_related = ["deployment"]
