"""Notices, channels and deliveries in the admin."""

from django.contrib import admin

from capabilities.admin import ReadOnlyAdmin
from node.notices.models import Channel, Delivery, Notice


@admin.register(Notice)
class NoticeAdmin(ReadOnlyAdmin):
    """The notices of all people."""

    list_display = ["title", "kind", "to", "created_at", "read_at"]
    list_select_related = ["to"]
    search_fields = ["title", "to__name"]


@admin.register(Channel)
class ChannelAdmin(ReadOnlyAdmin):
    """The channels of all people. Their addresses and secrets are never shown."""

    list_display = ["name", "owner", "way", "shown", "on"]
    list_filter = ["way", "on"]
    list_select_related = ["owner"]
    search_fields = ["name", "owner__name"]
    exclude = ["sealed"]


@admin.register(Delivery)
class DeliveryAdmin(ReadOnlyAdmin):
    """The log of deliveries."""

    list_display = ["__str__", "channel__owner", "channel", "state", "tries", "answer", "tried_at"]
    list_filter = ["state"]
    list_select_related = ["notice", "channel__owner"]
