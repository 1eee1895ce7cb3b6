"""Downloads the disk images that people have named, so that the first virtual machine need not wait for them."""

import time
from functools import partial

from django.conf import settings

from capabilities.rules.refusal import Refusal
from deployments.images.services import require_disk_image_space
from deployments.models import VmImage
from node.models import Node
from workers.images.maintenance import describe_image_space_problem
from workers.uploads.downloads import ensure_downloaded
from workers.uploads.store import BundleStore

PROGRESS_EVERY_S = 2.0


def download_vm_image(node: Node, row: VmImage) -> None:
    """Download a disk image, and store the result. A download that was interrupted continues."""
    rows, reported_at = VmImage.objects.filter(pk=row.pk), 0.0

    def report_progress(text: str) -> None:
        nonlocal reported_at
        if time.monotonic() - reported_at > PROGRESS_EVERY_S:
            reported_at = time.monotonic()
            rows.update(progress=text[:500])

    try:
        place = ensure_downloaded(
            BundleStore.for_owner(settings.DMS_HOME.root, node.identity.did),
            row.url,
            row.checksum,
            report=report_progress,
            stopped=lambda: not rows.exists(),
            too_large=partial(describe_image_space_problem, node, row.owner_id),
            validate_size=partial(require_disk_image_space, row),
        )
        rows.update(state=VmImage.State.HERE, progress="", size_bytes=place.stat().st_size)
    except Refusal as refusal:
        rows.update(state=VmImage.State.FAILED, progress=refusal.detail_with_hint[:500])
