"""Guesses which machine has a job's project folder already, with the results of its earlier runs."""

from contextlib import suppress
from datetime import timedelta
from typing import Final, NamedTuple
from uuid import UUID

from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.ensemble.job_defaults import RUN_FOLDER
from deployments.ensemble.model import Ensemble
from deployments.models import Allocation
from deployments.uploads.services import get_upload_store

# A smaller project travels within seconds, so a quicker or cheaper machine matters more.
PROJECT_MIN_BYTES: Final = 64 << 20


class KeptProject(NamedTuple):
    """The size of an upload, and the machine that has most of it."""

    size_bytes: int
    node_id: UUID


def find_kept_project(owner: Identity, ensemble: Ensemble) -> KeptProject | None:
    """Return the machine of the owner's last job from the same folder, if the upload is large."""
    if not (folder := ensemble.metadata.get(RUN_FOLDER)):
        return None
    digests = {digest for spec in ensemble.allocations.values() for digest in spec.workload.bundles}
    size_bytes = 0
    with suppress(Refusal):  # the start says what is missing
        size_bytes = sum(get_upload_store(owner).read_bundle(digest).size for digest in digests)
    if size_bytes < PROJECT_MIN_BYTES:
        return None
    earlier = Allocation.objects.filter(
        deployment__owner=owner,
        deployment__series="",
        deployment__created_at__gt=timezone.now() - timedelta(seconds=NUMBERS.files_kept_s),
        started_at__isnull=False,
        **{f"deployment__metadata__{RUN_FOLDER}": folder},
    )
    node_id = earlier.order_by("-deployment__created_at").values_list("node", flat=True).first()
    return KeptProject(size_bytes, node_id) if node_id else None
