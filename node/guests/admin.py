"""The admin of guest accounts and computers. **Lending** and the commands change them."""

from django.contrib import admin

from capabilities.admin import ReadOnlyAdmin
from node.guests.models import Computer, GuestAgreement


@admin.register(GuestAgreement)
class GuestAgreementAdmin(ReadOnlyAdmin):
    """The agreements of guest accounts."""

    list_display = ["identity", "expires_at", "ended_at"]
    list_select_related = ["identity"]
    search_fields = ["identity__name"]


@admin.register(Computer)
class ComputerAdmin(ReadOnlyAdmin):
    """The computers that have joined, without their tokens."""

    list_display = ["name", "identity", "created_at", "last_seen_at"]
    list_select_related = ["identity"]
    search_fields = ["name", "identity__name"]
    exclude = ["sealed_token"]
