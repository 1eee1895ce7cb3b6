"""Rows of volumes: owner, size, and the allocations that are charged for it."""

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity
from node.volumes.rules import JOB_CACHE_VOLUME, compute_settled_bytes


class Volume(Recorded):
    """A folder of one owner on one node. It outlives the deployments that mount it, until somebody deletes it.

    An unnamed volume is one that an image or a file declares by its path alone. The node names it, and gives it to the
    owner's next deployment called `deployment_name`.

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

    node = models.ForeignKey(
        "node.Node",
        on_delete=models.CASCADE,
        related_name="volumes",
        help_text="The node that stores the volume.",
    )
    owner = models.ForeignKey(
        Identity,
        on_delete=models.PROTECT,
        related_name="volumes",
        null=True,
        blank=True,
        help_text="The owner of the volume. Empty for a folder whose owner this site no longer knows.",
    )
    last_allocation = models.CharField(
        max_length=255,
        blank=True,
        help_text=(
            "The ID of the allocation that last mounted the volume. The sharing of that allocation's "
            "deployment decides who else has access to the volume."
        ),
    )
    folder = models.CharField(
        "owner's folder",
        max_length=64,
        help_text="The name of the folder in which the node keeps the volumes of this owner.",
    )
    name = models.CharField(
        max_length=128, help_text="The name of the volume, unique among the owner's volumes on the node."
    )
    deployment_name = models.CharField(
        max_length=200,
        blank=True,
        help_text="For an unnamed volume: the name of the deployments to which the volume belongs.",
    )
    allocation_name = models.CharField(
        max_length=255,
        blank=True,
        help_text="For an unnamed volume: the name of the allocation that declares the volume.",
    )
    destination = models.TextField(
        "mount path",
        blank=True,
        help_text="For an unnamed volume: the path in the container at which the volume is mounted.",
    )
    deployment_key = models.CharField(
        "deployment ID",
        max_length=64,
        blank=True,
        help_text="For an unnamed volume: the ID of the deployment that last used the volume.",
    )
    used_bytes = models.BigIntegerField(
        "size", default=0, help_text="The size of the volume's files in bytes, as last measured."
    )
    settled_bytes = models.BigIntegerField(
        "settled size",
        default=0,
        help_text="The bytes of the volume that do not count against the disk reservation of a running allocation.",
    )
    charges = models.JSONField(
        "size by writer",
        default=dict,
        blank=True,
        help_text=(
            "For each running allocation that may write to the volume: the bytes that count against that "
            "allocation's disk reservation."
        ),
    )
    measured_at = models.DateTimeField(
        null=True,
        blank=True,
        help_text="When the size was last measured. If empty, the next measurement counts against no allocation.",
    )
    mounted_at = models.DateTimeField(
        "last mounted at",
        null=True,
        blank=True,
        help_text="When an allocation that mounts the volume last started.",
    )
    missing_at = models.DateTimeField(
        "missing since",
        null=True,
        blank=True,
        help_text="Since when the volume's files are missing from the node. A missing volume cannot be mounted.",
    )
    incoming_at = models.DateTimeField(
        "copy started at",
        null=True,
        blank=True,
        help_text=(
            "For an unfinished copy of a volume: when copying last started. An unfinished copy cannot be "
            "mounted."
        ),
    )
    copy_key = models.CharField(
        "transfer key",
        max_length=32,
        blank=True,
        help_text="The key of the transfer that copied files into this volume.",
    )
    becomes = models.CharField(
        "replaces volume",
        max_length=128,
        blank=True,
        help_text="For an unfinished copy: the name of the volume that the finished copy will replace.",
    )
    renamed_from = models.CharField(
        max_length=128,
        blank=True,
        default="",
        db_default="",
        help_text=(
            "The previous name of a volume that was renamed while the node was lost. The folder keeps that "
            "name until the node is back."
        ),
    )
    stored_as = models.CharField(
        max_length=128,
        blank=True,
        help_text="For a volume on another site: the name of the volume on that site.",
    )
    disputed = models.BooleanField(
        "used by several people",
        default=False,
        help_text="For a volume on another site: whether several people used the same folder, so that each has a row.",
    )
    delete_wanted = models.BooleanField(
        "deletion requested",
        default=False,
        help_text="Whether somebody has asked the node to delete the volume.",
    )
    created_at = models.DateTimeField(
        default=timezone.now, editable=False, help_text="When the volume was created."
    )

    # No column: the query for what a person may see adds the name of the team with which the volume is shared.
    team: str | None = None

    class Meta:
        ordering = ["name"]
        constraints = [models.UniqueConstraint(fields=["node", "folder", "name"], name="volume_once")]

    def __str__(self) -> str:
        return self.name

    @property
    def is_job_cache(self) -> bool:
        """Whether this is the cache of a person's jobs; see `node.volumes.services`."""
        return self.name == JOB_CACHE_VOLUME

    def update_settled_bytes(self) -> None:
        """Derive `settled_bytes` from the size and the charges, without saving."""
        self.settled_bytes = 0 if self.is_job_cache else compute_settled_bytes(self.used_bytes, self.charges)
