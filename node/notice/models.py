"""The tables of notices, of people's channels, and of deliveries."""

from __future__ import annotations

import uuid

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from node.notice.rules.kinds import NOTICE_KIND_INFO, Kind, NoticeKindInfo, Way, is_kind_enabled


class Notice(models.Model):
    """A notification for one person. It is `routed` once a worker has passed it to their channels."""

    uid = models.UUIDField(default=uuid.uuid4, editable=False, help_text="Receivers see this id.")
    to = models.ForeignKey("capabilities.Identity", on_delete=models.CASCADE, related_name="+")
    kind = models.CharField(max_length=20)
    key = models.CharField(
        max_length=200, blank=True, help_text="Names the cause; empty once that is mended."
    )
    title = models.CharField(max_length=200)
    text = models.TextField(blank=True)
    path = models.CharField(max_length=500, blank=True, help_text="The page of this site that says more.")
    created_at = models.DateTimeField(default=timezone.now, db_index=True)
    read_at = models.DateTimeField(null=True, blank=True)
    routed = models.BooleanField(default=False)

    class Meta:
        ordering = ["-pk"]
        constraints = [
            models.UniqueConstraint(
                fields=["kind", "key", "to"], condition=~models.Q(key=""), name="notice_once"
            )
        ]
        indexes = [models.Index(fields=["id"], condition=models.Q(routed=False), name="notice_unrouted")]

    def __str__(self) -> str:
        return self.title

    @property
    def about(self) -> NoticeKindInfo:
        """How pages show its kind."""
        return NOTICE_KIND_INFO[Kind(self.kind)]


class Channel(Recorded):
    """A person's notification channel. In-app and mail channels get a row only when a setting or delivery needs it."""

    not_recorded = ("sealed", "renewed_at")

    owner = models.ForeignKey("capabilities.Identity", on_delete=models.CASCADE, related_name="+")
    name = models.CharField(max_length=32)
    way = models.CharField(max_length=8, choices=[(transport.value, transport.value) for transport in Way])
    shown = models.CharField(
        max_length=300, blank=True, help_text="The part of the address that is no secret."
    )
    sealed = models.BinaryField(
        null=True, help_text="Address and signing secrets, encrypted under the site's key."
    )
    renewed_at = models.DateTimeField(null=True, blank=True, help_text="The signing secret changed then.")
    choices = models.JSONField(
        default=dict, blank=True, help_text="Yes or no by kind; others have their default."
    )
    on = models.BooleanField(default=True)

    class Meta:
        ordering = ["pk"]
        constraints = [models.UniqueConstraint(fields=["owner", "name"], name="channel_once")]

    def __str__(self) -> str:
        return self.name

    def accepts_kind(self, kind: Kind) -> bool:
        """Return whether the person has chosen this kind for the channel."""
        return is_kind_enabled(Way(self.way), self.choices, kind)


class Delivery(models.Model):
    """The delivery of a notice through one channel; without a notice, a test message.

    waiting -> delivered | failed. The person can queue a finished delivery again.
    """

    class State(models.TextChoices):
        """Whether the receiver has taken it, or the site has given up."""

        WAITING = "waiting"
        DELIVERED = "delivered"
        FAILED = "failed"

    channel = models.ForeignKey(Channel, on_delete=models.CASCADE, related_name="deliveries")
    notice = models.ForeignKey(
        Notice, null=True, blank=True, on_delete=models.CASCADE, related_name="deliveries"
    )
    uid = models.UUIDField(default=uuid.uuid4, editable=False, help_text="That of the notice.")
    state = models.CharField(max_length=10, choices=State.choices, default=State.WAITING)
    tries = models.PositiveIntegerField(default=0)
    answer = models.CharField(max_length=400, blank=True, help_text="The outcome of the last try.")
    asked_at = models.DateTimeField(default=timezone.now, db_index=True)
    tried_at = models.DateTimeField(null=True, blank=True)
    due_at = models.DateTimeField(default=timezone.now)

    class Meta:
        ordering = ["-pk"]
        verbose_name_plural = "deliveries"
        constraints = [models.UniqueConstraint(fields=["channel", "notice"], name="delivery_once")]
        indexes = [models.Index(fields=["state", "due_at"], name="delivery_due")]

    def __str__(self) -> str:
        return self.notice.title if self.notice else "A test"
