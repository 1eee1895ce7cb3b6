"""Volume transfers and the backup settings of volumes."""

from __future__ import annotations

import uuid

from django.db import models
from django.utils import timezone

from deployments.rules.states import TransferState, build_enum_choices


class Transfer(models.Model):
    """The copying of a volume to a node, which may be its own if the copy has another name.

    copying -> caught_up -> finishing -> done. Each of the first three may end as failed or cancelled.

    The engine says when the transfer of an update finishes. Any other finishes once nothing writes to its source, and
    is caught up again if something begins to.

    A restore is a transfer from a `snapshot`. It has a `source` only in a recovery: the volume on the lost machine.
    """

    key = models.UUIDField(default=uuid.uuid4, editable=False, help_text="The target knows it by this.")
    owner = models.ForeignKey("capabilities.Identity", on_delete=models.CASCADE, related_name="transfers")
    source = models.ForeignKey(
        "node.Volume",
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="transfers",
        help_text="Empty once it is deleted.",
    )
    snapshot = models.CharField(
        max_length=64,
        blank=True,
        default="",
        db_default="",
        help_text="restic's id of the backup that it restores.",
    )
    path = models.TextField(blank=True, help_text="The one file that it restores; empty: all.")
    new_path = models.TextField(blank=True, help_text="The path that this file gets.")
    target = models.ForeignKey("node.Node", on_delete=models.CASCADE, related_name="transfers")
    name = models.CharField(max_length=128, help_text="The name of the copy.")
    replace = models.BooleanField(default=False, help_text="A volume of that name there becomes the copy.")
    copy = models.ForeignKey(
        "node.Volume",
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="copied_by",
        help_text="Empty until the target has agreed.",
    )
    update = models.ForeignKey(
        "deployments.Update", null=True, blank=True, on_delete=models.SET_NULL, related_name="transfers"
    )
    moves = models.BooleanField(default=False, help_text="It was opened for an update.")
    deployment_key = models.CharField(
        max_length=64,
        blank=True,
        default="",
        db_default="",
        help_text="The id of the deployment that waits for this restore. Empty once its recovery has ended.",
    )
    ensemble_node = models.CharField(
        max_length=255, blank=True, default="", db_default="", help_text="The ensemble node that it recovers."
    )
    state = models.CharField(
        max_length=10,
        choices=build_enum_choices(TransferState),
        default=TransferState.COPYING.value,
        db_index=True,
    )
    total_bytes = models.BigIntegerField(default=0, help_text="The content of the source's files.")
    sent_bytes = models.BigIntegerField(default=0, help_text="The content that all passes have sent.")
    final_bytes = models.BigIntegerField(
        default=0, help_text="The bytes of the last pass: content, lists of files, and hashes."
    )
    created_at = models.DateTimeField(default=timezone.now, editable=False)
    changed_at = models.DateTimeField(default=timezone.now, editable=False, help_text="Its last progress.")
    due_at = models.DateTimeField(default=timezone.now, help_text="The sweep sends its task from then on.")
    reason = models.TextField(blank=True, help_text="Why it waits, or has failed.")
    left_out = models.TextField(blank=True, help_text="The entries that the copy lacks, such as sockets.")

    class Meta:
        ordering = ["created_at", "pk"]

    def __str__(self) -> str:
        return f"copy {self.name} on {self.target.name}"


class VolumeBackup(models.Model):
    """A volume's backup settings and requests, and how its last backup ended. Snapshots have their own rows."""

    volume = models.OneToOneField("node.Volume", on_delete=models.CASCADE, related_name="backup")
    left_out = models.BooleanField(default=False, help_text="The backups of the site leave it out.")
    asked_at = models.DateTimeField(
        null=True, blank=True, db_index=True, help_text="Somebody waits for a backup that begins after this."
    )
    reason = models.CharField(max_length=16, blank=True, help_text="Why they have asked.")
    ended_at = models.DateTimeField(null=True, blank=True, help_text="The end of its last backup.")
    fault = models.TextField(blank=True, help_text="Why that one has failed.")

    class Meta:
        ordering = ["pk"]

    def __str__(self) -> str:
        return f"backups of {self.volume}"
