"""Exec sessions: commands that people run inside allocations."""

from __future__ import annotations

import uuid

from django.db import models
from django.utils import timezone

from capabilities.models import Identity
from deployments.access.exec.rules import SSH_MARKER_PREFIX


class ExecSession(models.Model):
    """One command that a person runs inside an allocation, or work on files there or in a volume.

    Its session is requested, opened with a ticket, and ended.

    One conditional UPDATE sets `opened_at`, so that each ticket works only once. The process that carries an open
    session updates `seen_at` every few seconds. If it stops doing so, the session was lost together with that
    process.
    """

    allocation = models.ForeignKey(
        "deployments.Allocation",
        on_delete=models.CASCADE,
        related_name="exec_sessions",
        null=True,
        blank=True,
        help_text="Empty for work on the files of a volume.",
    )
    volume = models.ForeignKey(
        "node.Volume", on_delete=models.CASCADE, related_name="exec_sessions", null=True, blank=True
    )
    owner = models.ForeignKey(Identity, on_delete=models.PROTECT, related_name="exec_sessions")
    execution_id = models.CharField(max_length=80, help_text="The attempt it runs in.")
    digest = models.CharField(
        max_length=64, unique=True, editable=False, help_text="The digest of the ticket."
    )
    command = models.JSONField(default=list, blank=True, help_text="Its words; empty: a shell.")
    tty = models.BooleanField(default=False)
    rows = models.PositiveIntegerField(default=24)
    columns = models.PositiveIntegerField(default=80)
    term = models.CharField(max_length=40, blank=True)
    user = models.CharField(
        max_length=64, blank=True, help_text="Whose rights inside; empty: the workload's."
    )
    attach = models.BooleanField(default=False, help_text="Only input, for the workload's own process.")
    files = models.CharField(
        max_length=16, blank=True, help_text="The work on files, whose path the command has."
    )
    source = models.CharField(max_length=16, blank=True, help_text="web, rest or cli.")
    remote_addr = models.CharField(max_length=64, blank=True)
    handle = models.CharField(
        max_length=160, blank=True, editable=False, help_text="The executor's name of it."
    )
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    expires_at = models.DateTimeField(help_text="The ticket must be used by then.")
    opened_at = models.DateTimeField(null=True, blank=True)
    seen_at = models.DateTimeField(null=True, blank=True)
    ended_at = models.DateTimeField(null=True, blank=True)
    exit_code = models.IntegerField(null=True, blank=True)
    reason = models.CharField(max_length=40, blank=True, help_text="Why it ended other than by itself.")
    bytes_in = models.BigIntegerField(default=0)
    bytes_out = models.BigIntegerField(default=0)

    class Meta:
        ordering = ["-created_at"]
        indexes = [models.Index(fields=["ended_at", "seen_at"], name="exec_session_open")]

    def __str__(self) -> str:
        return f"exec by {self.owner} in {self.where}"

    @property
    def where(self) -> str:
        """The id of the allocation, or the name of the volume."""
        return self.allocation_id or f"volume {self.volume}"


class SshLogin(models.Model):
    """All ssh sessions of one person, API token and user in one attempt of an allocation.

    Their processes may outlive them, and inherit the variable `marker`. The row is written before the first session
    starts. It is deleted when the attempt has ended, or when it is revoked and its processes have been killed.
    """

    id = models.UUIDField(primary_key=True, default=uuid.uuid4, editable=False)
    allocation = models.ForeignKey(
        "deployments.Allocation", on_delete=models.CASCADE, related_name="ssh_logins"
    )
    execution_id = models.CharField(max_length=80, help_text="The attempt that its processes run in.")
    owner = models.ForeignKey(Identity, on_delete=models.PROTECT, related_name="ssh_logins")
    from_peer = models.BooleanField(default=False, help_text="The owner is another site.")
    token_key = models.CharField(
        max_length=64, blank=True, help_text="The key of the API token, if one was used."
    )
    user = models.CharField(max_length=64, blank=True, help_text="The user inside; empty: the workload's.")
    revoked = models.BooleanField(default=False, help_text="Its processes are to be killed.")

    def __str__(self) -> str:
        return f"ssh login of {self.owner} in {self.allocation_id}"

    @property
    def marker(self) -> str:
        """The name of the variable that its processes have."""
        return f"{SSH_MARKER_PREFIX}{self.id.hex}"
