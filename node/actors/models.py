"""Requests that came with an Idempotency-Key."""

from __future__ import annotations

from django.db import models
from django.utils import timezone

from capabilities.models import Identity


class IdempotentRequest(models.Model):
    """A request that must not run twice, with its response once it has one."""

    key_hash = models.CharField(max_length=64, unique=True, help_text="The caller and their key, hashed.")
    request_hash = models.CharField(max_length=64)
    caller = models.ForeignKey(Identity, on_delete=models.CASCADE, related_name="+")
    path = models.CharField(max_length=255)
    leased_until = models.DateTimeField(help_text="Repeats wait for the running attempt until then.")
    work_id = models.CharField(max_length=64, blank=True, help_text="Committed together with the work.")
    sealed_response = models.BinaryField(null=True)
    created_at = models.DateTimeField(default=timezone.now, db_index=True)

    def __str__(self) -> str:
        return f"{self.path} {self.key_hash[:8]}"
