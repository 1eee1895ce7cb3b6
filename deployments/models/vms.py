"""Disk images that the site keeps under a name."""

from django.db import models
from django.utils import timezone

from capabilities.audit.recorder import Recorded
from capabilities.models import Identity
from capabilities.people.naming import format_qualified_name


class VmImage(Recorded):
    """A disk image of virtual machines that everybody on the site can use, as `owner/name` or by its name.

    It is an uploaded file (`bundle`), or one from the web (`url`), which each node downloads when it needs it. The host
    node does so at once:

        FETCHING -> HERE or FAILED; a download that failed is tried again when a virtual machine starts

    A restore sets an image from the web to FETCHING, and an uploaded one to FAILED if the backup lacks its file.
    """

    class State(models.TextChoices):
        """Whether the host node has it."""

        FETCHING = "fetching"
        HERE = "here"
        FAILED = "failed"

    # The audit log leaves out what is measured.
    not_recorded = ("state", "progress", "size_bytes")

    name = models.CharField(
        max_length=63, help_text="The name by which ensemble files refer to the disk image."
    )
    owner = models.ForeignKey(
        Identity,
        null=True,
        blank=True,
        on_delete=models.SET_NULL,
        related_name="+",
        help_text="The person who added the disk image.",
    )
    url = models.CharField(
        "URL",
        max_length=2_000,
        blank=True,
        help_text="The URL from which nodes download the disk image. Empty for an uploaded file.",
    )
    checksum = models.CharField(
        max_length=140, blank=True, help_text="The expected checksum of the file at the URL."
    )
    bundle = models.CharField(
        "upload digest",
        max_length=64,
        blank=True,
        help_text="The digest of the uploaded file. Empty for a disk image that is downloaded.",
    )
    size_bytes = models.BigIntegerField("size", default=0, help_text="The size of the disk image, in bytes.")
    state = models.CharField(
        max_length=8,
        choices=State.choices,
        default=State.HERE,
        help_text=(
            "Whether the site's host node is downloading the disk image, has the file (here), or has failed "
            "to get the file."
        ),
    )
    progress = models.CharField(
        max_length=500, blank=True, help_text="The progress of the download, or why the download failed."
    )
    created_at = models.DateTimeField(default=timezone.now, help_text="When the disk image was added.")

    class Meta:
        verbose_name = "VM image"
        ordering = ["name"]
        constraints = [models.UniqueConstraint(fields=["name", "owner"], name="vm_image_once_for_an_owner")]

    def __str__(self) -> str:
        return self.name

    @property
    def full_name(self) -> str:
        """The unambiguous name of the image, including its owner."""
        return format_qualified_name(self.owner, self.name)
