"""The tables of notices, of people's channels, and of deliveries."""

from __future__ import annotations

import uuid

from django.db import models
from django.utils import timezone

from node.notice.rules.kinds import ABOUT, Kind


class Notice(models.Model):
    """Something that one person is told. A worker gives it to their channels, and it is `routed` from then on."""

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
    def trouble(self) -> bool:
        """Whether somebody has to act."""
        return ABOUT[Kind(self.kind)].trouble
