"""The tables of notices, of people's channels, and of deliveries."""

import uuid

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Credential
from node.notices.rules import NOTICE_KIND_INFO, Kind, NoticeKindInfo, Way, is_kind_enabled


class Notice(models.Model):
    """A notification for one person. It is `routed` once a worker has passed it to their channels."""

    uid = models.UUIDField(
        "public ID",
        default=uuid.uuid4,
        editable=False,
        help_text="The ID that webhooks and other receivers see.",
    )
    to = models.ForeignKey(
        "capabilities.Identity",
        on_delete=models.CASCADE,
        related_name="+",
        verbose_name="recipient",
        help_text="The person to whom the notice is addressed.",
    )
    kind = models.CharField(
        max_length=20,
        choices=[(kind.value, kind.value) for kind in Kind],
        help_text="The type of the notice, by which people choose what each channel sends.",
    )
    key = models.CharField(
        "deduplication key",
        max_length=200,
        blank=True,
        help_text="Identifies the cause, so that one cause gives one notice. Emptied when the cause is resolved.",
    )
    title = models.CharField(max_length=200, help_text="The headline of the notice.")
    text = models.TextField(blank=True, help_text="The body of the notice.")
    path = models.CharField(
        "link",
        max_length=500,
        blank=True,
        help_text="The path of the page on this site that has the details.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, db_index=True, help_text="When the notice was created."
    )
    read_at = models.DateTimeField(
        null=True,
        blank=True,
        help_text="When the recipient read the notice. Empty while the notice is unread.",
    )
    routed = models.BooleanField(
        default=False,
        help_text="Whether a worker has queued the notice for the recipient's channels, such as mail.",
    )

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


class Channel(Recorded, Credential):
    """A person's notification channel. In-app and mail channels get a row only when a setting or delivery needs it."""

    not_recorded = ("sealed", "renewed_at")

    owner = models.ForeignKey(
        "capabilities.Identity",
        on_delete=models.CASCADE,
        related_name="+",
        help_text="The person whose notices the channel sends.",
    )
    name = models.CharField(max_length=32, help_text="The name that the owner gave the channel.")
    way = models.CharField(
        "transport",
        max_length=8,
        choices=[(transport.value, transport.value) for transport in Way],
        help_text="How the channel delivers notices, such as by mail or by a webhook.",
    )
    shown = models.CharField(
        "displayed address",
        max_length=300,
        blank=True,
        help_text="The part of the channel's address that is not secret, for display.",
    )
    sealed = models.BinaryField(
        "encrypted address",
        null=True,
        help_text="The full address and the signing secrets, encrypted with the site's key.",
    )
    renewed_at = models.DateTimeField(
        "secret renewed at", null=True, blank=True, help_text="When the signing secret was last replaced."
    )
    choices = models.JSONField(
        "chosen notice kinds",
        default=dict,
        blank=True,
        help_text="For each kind of notice, whether the channel sends that kind. A missing kind uses the default.",
    )
    on = models.BooleanField("enabled", default=True, help_text="Whether the channel sends notices.")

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

    channel = models.ForeignKey(
        Channel,
        on_delete=models.CASCADE,
        related_name="deliveries",
        help_text="The channel through which the notice is sent.",
    )
    notice = models.ForeignKey(
        Notice,
        null=True,
        blank=True,
        on_delete=models.CASCADE,
        related_name="deliveries",
        help_text="The notice that is sent. Empty for a test message.",
    )
    uid = models.UUIDField(
        "public ID",
        default=uuid.uuid4,
        editable=False,
        help_text="The ID that the receiver sees, copied from the notice.",
    )
    state = models.CharField(
        max_length=10,
        choices=State.choices,
        default=State.WAITING,
        help_text="Whether the delivery is still waiting, has arrived, or was given up.",
    )
    tries = models.PositiveIntegerField(
        default=0, help_text="How often the site has tried to deliver the notice."
    )
    answer = models.CharField(
        "last result",
        max_length=400,
        blank=True,
        help_text="The receiver's response to the last try, or the error.",
    )
    asked_at = models.DateTimeField(
        "queued at", default=timezone.now, db_index=True, help_text="When the delivery was queued."
    )
    tried_at = models.DateTimeField(
        "last tried at", null=True, blank=True, help_text="When the site last tried to deliver the notice."
    )
    due_at = models.DateTimeField(
        "next try at", default=timezone.now, help_text="When the site next tries to deliver the notice."
    )

    class Meta:
        ordering = ["-pk"]
        verbose_name_plural = "deliveries"
        constraints = [models.UniqueConstraint(fields=["channel", "notice"], name="delivery_once")]
        indexes = [models.Index(fields=["state", "due_at"], name="delivery_due")]

    def __str__(self) -> str:
        return self.notice.title if self.notice else "A test"
