"""The agreements of guest accounts, and the computers that reach this site by their keys."""

from datetime import datetime

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity


class GuestAgreement(Recorded):
    """The terms of a guest account. The guest may run work until the agreement expires or somebody ends it.

    After that, the guest can only fetch results and logs, until the lender removes what is left.
    """

    identity = models.OneToOneField(
        Identity,
        on_delete=models.CASCADE,
        related_name="guest_agreement",
        verbose_name="guest",
        help_text="The guest account to which the agreement applies.",
    )
    expires_at = models.DateTimeField(help_text="When the guest's right to run work expires.")
    ended_at = models.DateTimeField(
        null=True, blank=True, help_text="When the agreement was ended. Empty until then."
    )

    def __str__(self) -> str:
        return f"agreement with {self.identity}"

    @property
    def ends_at(self) -> datetime:
        """When the agreement has ended, or else when it will."""
        return self.ended_at or self.expires_at

    def is_in_force(self, now: datetime) -> bool:
        """Say whether the guest may run work."""
        return self.ended_at is None and now < self.expires_at


class Computer(Recorded):
    """A computer of a guest or of another person, whose key the site's endpoint accepts.

    It is deleted when its API token is revoked.
    """

    not_recorded = ("last_seen_at", "sealed_token")

    identity = models.ForeignKey(
        Identity,
        on_delete=models.CASCADE,
        related_name="computers",
        verbose_name="person",
        help_text="The person to whom the computer belongs.",
    )
    endpoint_key = models.CharField(
        max_length=64, unique=True, help_text="The public key of the computer's iroh endpoint, in hex."
    )
    name = models.CharField(max_length=60, help_text="The name that the computer sent when joining.")
    token_key = models.CharField(
        "API token", max_length=64, help_text="The key of the API token that the computer got when joining."
    )
    sealed_token = models.BinaryField(
        "encrypted token",
        help_text="The computer's API token, encrypted. Each further link returns the same token.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the computer joined."
    )
    last_seen_at = models.DateTimeField(
        null=True, blank=True, help_text="When the computer last sent a request. Empty before the first."
    )

    def __str__(self) -> str:
        return f"{self.name} of {self.identity}"
