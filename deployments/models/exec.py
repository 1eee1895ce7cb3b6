"""Exec sessions: commands that people run inside allocations."""

import uuid

from django.db import models
from django.utils import timezone

from capabilities.models import Identity
from deployments.exec.rules import SSH_MARKER_PREFIX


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
        help_text="The allocation in which the command runs. Empty for a file operation on a volume.",
    )
    volume = models.ForeignKey(
        "node.Volume",
        on_delete=models.CASCADE,
        related_name="exec_sessions",
        null=True,
        blank=True,
        help_text="The volume whose files are read or changed. Empty for a session in an allocation.",
    )
    owner = models.ForeignKey(
        Identity,
        on_delete=models.PROTECT,
        related_name="exec_sessions",
        help_text="The person or site that requested the session.",
    )
    execution_id = models.CharField(
        "execution ID",
        max_length=80,
        help_text="The executor's name for the attempt in which the command runs.",
    )
    digest = models.CharField(
        "ticket digest",
        max_length=64,
        unique=True,
        editable=False,
        help_text="The hash of the single-use ticket that opens the session.",
    )
    command = models.JSONField(
        default=list, blank=True, help_text="The command and the arguments. Empty: a shell."
    )
    tty = models.BooleanField(
        "terminal", default=False, help_text="Whether the command runs in a pseudo-terminal."
    )
    rows = models.PositiveIntegerField(default=24, help_text="The initial height of the terminal, in lines.")
    columns = models.PositiveIntegerField(
        default=80, help_text="The initial width of the terminal, in characters."
    )
    term = models.CharField(
        "terminal type",
        max_length=40,
        blank=True,
        help_text="The value of the TERM variable for the command.",
    )
    user = models.CharField(
        max_length=64,
        blank=True,
        help_text="The user as which the command runs in the container. Empty: the workload's user.",
    )
    attach = models.BooleanField(
        default=False,
        help_text="Whether the session sends input to the workload's main process, instead of running a command.",
    )
    files = models.CharField(
        "file operation",
        max_length=16,
        blank=True,
        help_text=(
            "The file operation that the session performs on the path in the command. Empty for an ordinary "
            "command."
        ),
    )
    source = models.CharField(
        max_length=16,
        blank=True,
        help_text="The interface through which the session was requested, such as web, rest or cli.",
    )
    remote_addr = models.CharField(
        "remote address",
        max_length=64,
        blank=True,
        help_text="The network address from which the session was requested.",
    )
    handle = models.CharField(
        max_length=160, blank=True, editable=False, help_text="The executor's name for the running command."
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the session was requested."
    )
    expires_at = models.DateTimeField(help_text="When the ticket expires if the session has not been opened.")
    opened_at = models.DateTimeField(
        null=True, blank=True, help_text="When the client opened the session with the ticket."
    )
    seen_at = models.DateTimeField(
        "last heartbeat at",
        null=True,
        blank=True,
        help_text="When the process that serves the session last reported to be alive.",
    )
    ended_at = models.DateTimeField(null=True, blank=True, help_text="When the session ended.")
    exit_code = models.IntegerField(
        null=True, blank=True, help_text="The exit code of the command, if the command has exited."
    )
    reason = models.CharField(
        max_length=40, blank=True, help_text="Why the session was ended, unless the command simply exited."
    )
    bytes_in = models.BigIntegerField(
        "input size", default=0, help_text="The number of bytes that the client sent to the command."
    )
    bytes_out = models.BigIntegerField(
        "output size", default=0, help_text="The number of bytes that the command sent to the client."
    )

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

    id = models.UUIDField(
        "ID",
        primary_key=True,
        default=uuid.uuid4,
        editable=False,
        help_text="The random ID of the login, which also marks the login's processes.",
    )
    allocation = models.ForeignKey(
        "deployments.Allocation",
        on_delete=models.CASCADE,
        related_name="ssh_logins",
        help_text="The allocation to which the person logged in.",
    )
    execution_id = models.CharField(
        "execution ID",
        max_length=80,
        help_text="The executor's name for the attempt in which the login's processes run.",
    )
    owner = models.ForeignKey(
        Identity,
        on_delete=models.PROTECT,
        related_name="ssh_logins",
        help_text="The person or site that logged in.",
    )
    from_peer = models.BooleanField(
        "from another site", default=False, help_text="Whether the login came through another site."
    )
    token_key = models.CharField(
        max_length=64,
        blank=True,
        help_text="The key of the API token that authorized the login, if one was used.",
    )
    user = models.CharField(
        max_length=64, blank=True, help_text="The user in the container. Empty: the workload's user."
    )
    revoked = models.BooleanField(
        default=False,
        help_text="Whether the access was withdrawn, so that the login's processes must be killed.",
    )

    class Meta:
        verbose_name = "SSH login"

    def __str__(self) -> str:
        return f"ssh login of {self.owner} in {self.allocation_id}"

    @property
    def marker(self) -> str:
        """The name of the variable that its processes have."""
        return f"{SSH_MARKER_PREFIX}{self.id.hex}"
