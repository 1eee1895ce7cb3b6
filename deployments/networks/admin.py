"""The admin pages of private networks and their routers."""

from django.contrib import admin

from capabilities.admin import ReadOnlyAdmin
from deployments.models import Router, Subnet


@admin.register(Subnet)
class SubnetAdmin(ReadOnlyAdmin):
    """The private networks of this site's deployments, with their plans."""

    list_display = ["deployment", "left_out"]
    list_select_related = ["deployment"]
    search_fields = ["deployment__id"]

    @admin.display(description="machines that are left out")
    def left_out(self, row: Subnet) -> str:
        """Return the reasons for which machines are not in the network."""
        return "; ".join(row.troubles.values()) or "none"


@admin.register(Router)
class RouterAdmin(ReadOnlyAdmin):
    """The nodes of this site as members of private networks."""

    list_display = ["deployment", "node", "changed_at"]
    list_select_related = ["deployment", "node"]
    search_fields = ["deployment__id"]
