"""Downloads the disk images that people have named, so that the first virtual machine need not wait for them."""

from __future__ import annotations

import time
from functools import partial

from django.conf import settings

from capabilities.rules.refusal import Refusal
from deployments.models import VmImage
from deployments.storage.image.services import require_disk_image_space
from node.models import Node
from workers.images.cleaning import full_for
from workers.storage.files.downloads import downloaded
from workers.storage.files.store import Store

PROGRESS_EVERY_S = 2.0


def fetch(node: Node, row: VmImage) -> None:
    """Download a disk image, and store the result. A download that was interrupted continues."""
    rows, told = VmImage.objects.filter(pk=row.pk), 0.0

    def say(text: str) -> None:
        nonlocal told
        if time.monotonic() - told > PROGRESS_EVERY_S:
            told = time.monotonic()
            rows.update(progress=text[:500])

    try:
        place = downloaded(
            Store.of(settings.DMS_HOME.root, node.identity.did),
            row.url,
            row.checksum,
            say=say,
            stopped=lambda: not rows.exists(),
            too_large=partial(full_for, node, row.owner_id),
            demand=partial(require_disk_image_space, row),
        )
        rows.update(state=VmImage.State.HERE, progress="", size_bytes=place.stat().st_size)
    except Refusal as refusal:
        rows.update(state=VmImage.State.FAILED, progress=refusal.detail_with_hint[:500])
