"""Rows of container images: who brought them, their size, and when a workload used them last."""

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity


class Image(Recorded):
    """A container image on the engine of one node, or a request to pull one.

    Images that people pull, build, tag or load by hand have rows, too, but `brought` is false: the site never deletes
    them, and the ledger does not count them.

        PULLING -> the row of the image that arrived, or FAILED -> deleted after a day
        HERE -> deleted, when the engine no longer has the image
    """

    class State(models.TextChoices):
        """The work of the node on the image."""

        PULLING = "pulling"
        HERE = "here"
        FAILED = "failed"

    # The audit log leaves out what is measured. People decide what is pulled and what is deleted.
    not_recorded = (
        "names",
        "size_bytes",
        "counted_bytes",
        "busy",
        "containers",
        "used_at",
        "seen_at",
        "progress",
    )

    node = models.ForeignKey(
        "node.Node",
        on_delete=models.CASCADE,
        related_name="images",
        help_text="The node whose container engine stores the image.",
    )
    image_id = models.CharField(
        "image ID",
        max_length=96,
        blank=True,
        help_text="The container engine's ID of the image. Empty until the image is pulled.",
    )
    wanted = models.CharField(
        "name to pull",
        max_length=512,
        blank=True,
        help_text="The image name that the node has to pull. Empty once the pull has succeeded.",
    )
    state = models.CharField(
        max_length=8,
        choices=State.choices,
        default=State.HERE,
        help_text="Whether the image is being pulled, is stored on the node (here), or could not be pulled.",
    )
    names = models.JSONField(
        default=list,
        blank=True,
        help_text="The names and tags under which the container engine lists the image.",
    )
    label = models.CharField(
        "first name",
        max_length=512,
        blank=True,
        help_text="The first of the image's names, by which lists are sorted.",
    )
    brought = models.BooleanField(
        "pulled by this site",
        default=False,
        help_text="Whether this site pulled the image. The site only deletes images that the site pulled.",
    )
    owner = models.ForeignKey(
        Identity,
        on_delete=models.SET_NULL,
        related_name="+",
        null=True,
        blank=True,
        help_text="The person for whom the site first pulled the image.",
    )
    pulled_for = models.CharField(
        max_length=64,
        blank=True,
        help_text=(
            "The ID of the deployment for which the image was pulled. The sharing of that deployment "
            "decides who else has access to the image."
        ),
    )
    size_bytes = models.BigIntegerField(
        "size",
        default=0,
        help_text="The size of the image in bytes, including layers that other images share.",
    )
    counted_bytes = models.BigIntegerField(
        "counted size",
        default=0,
        help_text="The bytes that count against the node's offered disk. A shared layer counts for one image only.",
    )
    busy = models.BooleanField(
        "in use", default=False, help_text="Whether a container or an allocation uses the image."
    )
    containers = models.JSONField(
        "external containers",
        default=list,
        blank=True,
        help_text="The names of the containers that use the image and that dmsweb did not start.",
    )
    progress = models.CharField(
        max_length=500, blank=True, help_text="The progress of the pull, or why the pull failed."
    )
    created_at = models.DateTimeField(
        default=timezone.now, help_text="When the site pulled or first found the image."
    )
    used_at = models.DateTimeField(
        "last used at", default=timezone.now, help_text="When a container last used the image."
    )
    seen_at = models.DateTimeField(
        "pull last active at",
        default=timezone.now,
        help_text="When the worker that pulls the image last showed activity.",
    )
    delete_wanted = models.BooleanField(
        "deletion requested",
        default=False,
        help_text="Whether somebody has asked the node to delete the image.",
    )

    # No column: the query for what a person may see adds the name of the team with which the image is shared.
    team: str | None = None

    class Meta:
        ordering = ["label", "pk"]
        constraints = [models.UniqueConstraint(fields=["node", "image_id", "wanted"], name="image_once")]

    def __str__(self) -> str:
        return self.label or self.image_id.removeprefix("sha256:")[:12]
