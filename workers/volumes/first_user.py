"""Gives the data that reached a volume before its first run to the user of that run.

Docker gives an empty volume the owner of the image's folder. One with data would stay root's, and an image with another
user could neither change those files nor read the private ones.
"""

from collections.abc import Callable
from contextlib import closing
from dataclasses import replace
from functools import partial

from django.conf import settings

from deployments.rules.images import FETCH
from workers.executors.order import ExecutionRequest, Mount
from workers.volumes.editor import VolumeEditor
from workers.volumes.folders import get_unclaimed_marker, mark_unclaimed


def add_volume_claims(request: ExecutionRequest) -> ExecutionRequest:
    """Return the request with a step for each unclaimed volume. A download is no first run: it brings such data."""
    volumes = settings.DMS_HOME.path("work", "volumes")
    claims = []
    for mount in request.mounts:
        if mount.source.parent.parent != volumes:
            continue
        if request.workload.image == FETCH:
            mark_unclaimed(mount.source)
        elif mount.new:  # nothing has arrived, so the image's files and owners count
            get_unclaimed_marker(mount.source).unlink(missing_ok=True)
        elif get_unclaimed_marker(mount.source).exists():
            claims.append(partial(claim_volume, mount, request.cancelled))
    return replace(request, merges=(*claims, *request.merges))


def claim_volume(mount: Mount, alive: Callable[[], object], user: tuple[int, int]) -> None:
    """Give an unclaimed volume to a container's user. Root needs no change, and claims nothing by only reading."""
    marker, is_root = get_unclaimed_marker(mount.source), user[0] == 0
    if not marker.exists() or (is_root and mount.read_only):
        return
    if not is_root:
        with closing(VolumeEditor(mount.source, alive)) as files:
            files.transfer_ownership(user)
    marker.unlink(missing_ok=True)
