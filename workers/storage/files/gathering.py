"""Makes one bundle of the results of allocations, for the work that has waited for them."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Sequence
from contextlib import suppress

from django.conf import settings

from capabilities.models import Identity
from deployments.lifecycle.chain.waits import never
from deployments.models import Allocation
from deployments.spec.formats.archives import Broken, part, stored
from deployments.storage.files.services import results_left
from node.workers.stopping import leave_if_stopping
from workers.storage.files.packing import Packing
from workers.storage.files.results import results_of
from workers.storage.files.store import Store


def gather(owner: Identity, sources: Sequence[tuple[str, Allocation]]) -> str:
    """Store each result below its folder, under the path that its ensemble gives it. Return the bundle's digest.

    Raise Refusal if an allocation has succeeded, and its results are not whole here.
    """
    packing = Packing(Store.of(settings.DMS_HOME.root, owner.did), lambda size: leave_if_stopping())
    for folder, allocation in sources:
        if not allocation.declared.results:
            continue
        left, archive, called = results_left(allocation), results_of(allocation), allocation.deployment.name
        wrote_none = bool(left.places) and not any(left.places)
        lost = archive is None and not wrote_none
        if allocation.status == Allocation.Status.COMPLETED and (lost or left.held):
            why = "; ".join(left.left_out) or "they have not come, or are no longer kept"
            raise never(f"this site does not have all results of {called}: {why}")
        for declared, place in zip(allocation.declared.results, left.places, strict=False):
            if archive is None or not place:
                continue
            top = posixpath.normpath(f"/{folder}{posixpath.normpath(f'/{declared}')}").strip("/") or "."
            try:
                with stored(archive) as file, suppress(KeyError):
                    packing.add(part(file, os.fsencode(place.strip("/")), os.fsencode(top)))
            except Broken as fault:
                raise never(f"the results of {called} cannot be read: {fault}") from None
    if packing.left_out:
        raise never(f"the results cannot be mounted: {packing.left_out[0]}")
    return packing.finish().digest
