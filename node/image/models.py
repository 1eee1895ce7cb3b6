"""Rows of container images: who brought them, their size, and when a workload used them last."""

from __future__ import annotations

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

    node = models.ForeignKey("node.Node", on_delete=models.CASCADE, related_name="images")
    image_id = models.CharField(max_length=96, blank=True, help_text="The engine's id; empty before a pull.")
    wanted = models.CharField(max_length=512, blank=True, help_text="The name to pull; empty afterwards.")
    state = models.CharField(max_length=8, choices=State.choices, default=State.HERE)
    names = models.JSONField(default=list, blank=True, help_text="The names that the engine knows.")
    label = models.CharField(max_length=512, blank=True, help_text="The first name, for sorting.")
    brought = models.BooleanField(default=False, help_text="This site has pulled it, and may delete it.")
    owner = models.ForeignKey(
        Identity,
        on_delete=models.SET_NULL,
        related_name="+",
        null=True,
        blank=True,
        help_text="The person for whom the site pulled it first.",
    )
    pulled_for = models.CharField(
        max_length=64,
        blank=True,
        help_text="Id of the deployment for which the site pulled it. Whom that is shared with decides about rights.",
    )
    size_bytes = models.BigIntegerField(default=0, help_text="With the layers that other images share.")
    counted_bytes = models.BigIntegerField(
        default=0, help_text="The size that the ledger counts: shared layers count for one image only."
    )
    busy = models.BooleanField(default=False, help_text="A container or an allocation uses it.")
    containers = models.JSONField(
        default=list, blank=True, help_text="Names of containers that use it and that the node did not start."
    )
    progress = models.CharField(
        max_length=500, blank=True, help_text="The progress of a pull, or why it failed."
    )
    created_at = models.DateTimeField(default=timezone.now, help_text="When the site pulled or found it.")
    used_at = models.DateTimeField(default=timezone.now, help_text="When a container last used it.")
    seen_at = models.DateTimeField(default=timezone.now, help_text="The last sign of life of a pull.")
    delete_wanted = models.BooleanField(default=False)

    # No column: the query for what a person may see adds the name of the team with which the image is shared.
    team: str | None = None

    class Meta:
        ordering = ["label", "pk"]
        constraints = [models.UniqueConstraint(fields=["node", "image_id", "wanted"], name="image_once")]

    def __str__(self) -> str:
        return self.label or self.image_id.removeprefix("sha256:")[:12]
