"""The admin pages of bids, parts and jobs."""

from django.contrib import admin
from django.utils.safestring import SafeString

from capabilities.admin import ReadOnlyAdmin
from deployments.models import Bid, BidRequest, Job, Part
from node.admin import render_state_badge


@admin.register(BidRequest)
class BidRequestAdmin(ReadOnlyAdmin):
    """Bid requests, sent and received."""

    list_display = ["__str__", "deployment", "site", "round", "created_at", "closed_at"]
    list_select_related = ["deployment"]
    search_fields = ["ensemble_id", "site"]


@admin.register(Bid)
class BidAdmin(ReadOnlyAdmin):
    """Bids and refusals of nodes."""

    list_display = ["node", "ensemble_node", "verdict_shown", "cost", "request", "created_at"]
    list_filter = ["verdict"]
    list_select_related = ["node", "request__deployment"]

    @admin.display(description="verdict", ordering="verdict")
    def verdict_shown(self, row: Bid) -> SafeString:
        """The verdict in its colour."""
        return render_state_badge(row.verdict)


@admin.register(Part)
class PartAdmin(ReadOnlyAdmin):
    """The parts of this site's deployments that other sites run."""

    list_display = [
        "deployment",
        "site",
        "state",
        "generation",
        "observed_generation",
        "heard_at",
        "tries",
        "trouble",
    ]
    list_filter = ["state"]
    list_select_related = ["deployment"]
    search_fields = ["deployment__id", "site"]


@admin.register(Job)
class JobAdmin(ReadOnlyAdmin):
    """The parts of other sites' deployments that this site runs."""

    list_display = ["deployment", "site", "epoch", "confirmed_at", "over", "tries", "trouble"]
    list_filter = ["over"]
    list_select_related = ["deployment"]
    search_fields = ["deployment__id", "site"]
