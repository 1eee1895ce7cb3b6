"""Rows of volumes: owner, size, and the allocations that are charged for it."""

from __future__ import annotations

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity


class Volume(Recorded):
    """A folder of one owner on one node. It outlives the deployments that mount it, until somebody deletes it.

    An unnamed volume is one that an image or a file declares by its path alone. The node names it, and it goes with the
    owner's last deployment called `deployment_name`.

    A volume on a node of another site has a row here, too. Its `folder` is the key of its owner there, and it counts
    only for that site's ledger and quotas.

    Each running allocation that may write to the volume is charged with what it has added since it began (`charges`).
    The ledger counts all the rest separately, and everything once these allocations have ended.
    """

    # The audit log leaves out what is measured. People decide who owns a volume and whether it is deleted.
    not_recorded = (
        "used_bytes",
        "settled_bytes",
        "charges",
        "measured_at",
        "mounted_at",
        "missing_at",
        "incoming_at",
        "copy_key",
        "renamed_from",
        "last_allocation",
        "deployment_key",
    )

    node = models.ForeignKey("node.Node", on_delete=models.CASCADE, related_name="volumes")
    owner = models.ForeignKey(
        Identity,
        on_delete=models.PROTECT,
        related_name="volumes",
        null=True,
        blank=True,
        help_text="Empty for a folder whose owner this site does not know any more.",
    )
    last_allocation = models.CharField(
        max_length=255,
        blank=True,
        help_text="Id of the allocation that mounted it last. Whom its deployment is shared with decides about rights.",
    )
    folder = models.CharField(max_length=64, help_text="The folder of the owner's volumes.")
    name = models.CharField(max_length=128)
    deployment_name = models.CharField(
        max_length=200, blank=True, help_text="An unnamed volume belongs to the deployments of this name."
    )
    allocation_name = models.CharField(
        max_length=255, blank=True, help_text="The allocation that declares an unnamed volume."
    )
    destination = models.TextField(blank=True, help_text="The path at which an unnamed volume is declared.")
    deployment_key = models.CharField(
        max_length=64,
        blank=True,
        help_text="The id of the deployment that had an unnamed volume last.",
    )
    used_bytes = models.BigIntegerField(default=0, help_text="The size of its files, as last measured.")
    settled_bytes = models.BigIntegerField(
        default=0, help_text="The part of it that no running job is charged with."
    )
    charges = models.JSONField(
        default=dict, blank=True, help_text="Bytes by allocation that may write it now."
    )
    measured_at = models.DateTimeField(
        null=True, blank=True, help_text="Empty: what is found next is nobody's writing."
    )
    mounted_at = models.DateTimeField(
        null=True, blank=True, help_text="When a job that mounts it began last."
    )
    missing_at = models.DateTimeField(
        null=True,
        blank=True,
        help_text="Its files are gone since then. Nothing mounts it until they are back.",
    )
    incoming_at = models.DateTimeField(
        null=True,
        blank=True,
        help_text="It is a half-made copy, on which the work last began then. Nothing mounts it.",
    )
    copy_key = models.CharField(max_length=32, blank=True, help_text="The transfer that has copied to it.")
    becomes = models.CharField(
        max_length=128, blank=True, help_text="The name of the volume that a half-made copy will replace."
    )
    renamed_from = models.CharField(
        max_length=128,
        blank=True,
        default="",
        db_default="",
        help_text="It got its name while its node was lost. Its folder has this one until the node is back.",
    )
    stored_as = models.CharField(max_length=128, blank=True, help_text="On another site: its name there.")
    disputed = models.BooleanField(
        default=False, help_text="On another site: several people used it, and each has a row of it."
    )
    delete_wanted = models.BooleanField(default=False)
    created_at = models.DateTimeField(default=timezone.now, editable=False)

    # No column: the query for what a person may see adds the name of the team with which the volume is shared.
    team: str | None = None

    class Meta:
        ordering = ["name"]
        constraints = [models.UniqueConstraint(fields=["node", "folder", "name"], name="volume_once")]

    def __str__(self) -> str:
        return self.name
