"""Requests that came with an Idempotency-Key."""

from django.db import models
from django.utils import timezone

from capabilities.models import Identity


class IdempotentRequest(models.Model):
    """A request with an Idempotency-Key, which must not run twice. A repeat gets the stored response."""

    key_hash = models.CharField(
        max_length=64,
        unique=True,
        help_text="The hash of the caller's identity and the Idempotency-Key header.",
    )
    request_hash = models.CharField(
        max_length=64,
        help_text="The hash of the request, which shows whether a repeat with the same key asks for the same thing.",
    )
    caller = models.ForeignKey(
        Identity,
        on_delete=models.CASCADE,
        related_name="+",
        help_text="The person or site that sent the request.",
    )
    path = models.CharField(
        "behavior", max_length=255, help_text="The path of the behavior (operation) that was called."
    )
    leased_until = models.DateTimeField(
        "locked until",
        help_text="Until this time, repeats of the request wait for the call that is in progress.",
    )
    work_id = models.CharField(
        "result ID",
        max_length=64,
        blank=True,
        help_text=(
            "The ID of the object that the request created or changed. A repeat rebuilds a lost response "
            "from this ID."
        ),
    )
    sealed_response = models.BinaryField(
        "encrypted response",
        null=True,
        help_text="The encrypted response. Empty while the request is in progress.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, db_index=True, help_text="When the request first arrived."
    )

    def __str__(self) -> str:
        return f"{self.path} {self.key_hash[:8]}"
