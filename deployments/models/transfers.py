"""Transfers of volumes between machines."""

import uuid

from django.db import models
from django.utils import timezone

from capabilities.statement_columns import StatedReason
from deployments.rules.states import TransferState, build_enum_choices


class Transfer(StatedReason):
    """The copying of a volume to a node, which may be its own if the copy has another name.

    copying -> caught_up -> finishing -> done. Each of the first three may end as failed or cancelled.

    The engine says when the transfer of an update finishes. Any other finishes once nothing writes to its source, and
    is caught up again if something begins to.

    A restore is a transfer from a `snapshot`. It has a `source` only in a recovery: the volume on the lost machine.
    """

    key = models.UUIDField(
        default=uuid.uuid4, editable=False, help_text="The ID by which the target node knows the transfer."
    )
    owner = models.ForeignKey(
        "capabilities.Identity",
        on_delete=models.CASCADE,
        related_name="transfers",
        help_text="The owner of the volume that is copied.",
    )
    source = models.ForeignKey(
        "node.Volume",
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="transfers",
        verbose_name="source volume",
        help_text="The volume that is copied. Empty after that volume was deleted, and for an ordinary restore.",
    )
    snapshot = models.CharField(
        max_length=64,
        blank=True,
        default="",
        db_default="",
        help_text="For a restore: restic's ID of the snapshot that is restored.",
    )
    path = models.TextField(
        blank=True, help_text="For a restore of a single file: the path of that file. Empty: all files."
    )
    new_path = models.TextField(
        blank=True, help_text="For a restore of a single file: the path under which the file is restored."
    )
    target = models.ForeignKey(
        "node.Node",
        on_delete=models.CASCADE,
        related_name="transfers",
        verbose_name="target node",
        help_text="The node to which the volume is copied.",
    )
    name = models.CharField(max_length=128, help_text="The name of the new volume on the target node.")
    replace = models.BooleanField(
        default=False,
        help_text="Whether the copy replaces an existing volume of the same name on the target node.",
    )
    copy = models.ForeignKey(
        "node.Volume",
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="copied_by",
        verbose_name="new volume",
        help_text="The volume that receives the files. Empty until the target node has accepted the transfer.",
    )
    update = models.ForeignKey(
        "deployments.Update",
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="transfers",
        help_text="The update or move that waits for the transfer, if any.",
    )
    moves = models.BooleanField(
        "part of a move",
        default=False,
        help_text="Whether the transfer was started for an update or move of a deployment.",
    )
    deployment_key = models.CharField(
        "deployment ID",
        max_length=64,
        blank=True,
        default="",
        db_default="",
        help_text=(
            "The ID of the deployment whose recovery waits for this restore. Emptied when the recovery has "
            "ended."
        ),
    )
    ensemble_node = models.CharField(
        max_length=255,
        blank=True,
        default="",
        db_default="",
        help_text='For a recovery: the entry under "nodes" in the ensemble file whose volume is restored.',
    )
    state = models.CharField(
        max_length=10,
        choices=build_enum_choices(TransferState),
        default=TransferState.COPYING.value,
        db_index=True,
        help_text=(
            "Whether the transfer is copying, has caught up with the source, or makes the final pass; or "
            "how the transfer ended."
        ),
    )
    total_bytes = models.BigIntegerField(
        "total size", default=0, help_text="The size of the source volume's files, in bytes."
    )
    sent_bytes = models.BigIntegerField(
        "sent", default=0, help_text="The bytes of file content that all passes together have sent."
    )
    final_bytes = models.BigIntegerField(
        "sent in the final pass",
        default=0,
        help_text="The bytes that the final pass has sent, including file lists and hashes.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the transfer was requested."
    )
    changed_at = models.DateTimeField(
        "last progress at",
        default=timezone.now,
        editable=False,
        help_text="When the transfer last made progress.",
    )
    due_at = models.DateTimeField(
        "next try at",
        default=timezone.now,
        help_text="From when the periodic check queues the transfer's task again.",
    )
    reason = models.TextField(blank=True, help_text="Why the transfer is waiting or has failed.")
    left_out = models.TextField(
        blank=True, help_text="The entries of the volume that could not be copied, such as sockets."
    )

    class Meta:
        ordering = ["created_at", "pk"]

    def __str__(self) -> str:
        return f"copy {self.name} on {self.target.name}"
