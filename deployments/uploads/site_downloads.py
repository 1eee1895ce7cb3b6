"""Another site may download the chunks that its allocations need, and the results of its jobs.

A signed message gets either a few bytes, or a ticket for a stream of many. A ticket gives no right of its own: the
stream makes the checks of the message when it opens, and repeats them while it runs.
"""

from collections.abc import Iterable, Iterator
from dataclasses import astuple, dataclass
from typing import Final, get_args

from django.core import signing

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal, not_found
from deployments.datasets.services import require_shareable_original
from deployments.ensemble.workload.model import Workload
from deployments.lending.transfer_rate import GuestRateLimit
from deployments.models import Allocation, Part, ResultsVersion
from deployments.remote.services.jobs import get_job_instance
from deployments.results.copies import require_snapshot_access
from deployments.results.versions import list_job_versions
from deployments.rules import states
from deployments.rules.paths import build_allocation_path, build_ensemble_path
from deployments.sharing.checks import find_capability_refusal
from deployments.uploads.services import get_snapshot_source, locate_bundle_store
from deployments.worker_interfaces import FileStore
from node.models import Node
from node.peers.exclusions import require_agreement_not_ended

SALT: Final = "dms.download"
TICKET_LIFETIME_S: Final = 60


@dataclass(frozen=True, slots=True)
class BundleDownload:
    """The chunks of a bundle, for a site that runs a part of the ensemble."""

    ensemble_id: str
    epoch: int
    digest: str

    @property
    def behavior(self) -> str:
        return f"{build_ensemble_path(self.ensemble_id)}/files"

    def require_source(self, site: Identity) -> tuple[FileStore, set[Node]]:
        """Return the store, and the nodes that mount the bundle as a dataset. Raise Refusal without the right."""
        parts = Part.objects.filter(deployment=self.ensemble_id, site=site.did, epoch=self.epoch)
        if part := parts.select_related("deployment__owner").first():
            allocations = Allocation.objects.filter(deployment=self.ensemble_id, node__site=site.did).exclude(
                status__in=states.ALLOCATION_TERMINAL
            )
            all_params = allocations.values_list("spec__execution__params", flat=True)
            is_upload = any(self.digest in Workload.from_params(params).bundles for params in all_params)
            # A site frees the results that have arrived here, and may later be asked to continue with them.
            versions = ResultsVersion.objects.filter(
                allocation__deployment=self.ensemble_id,
                allocation__node__site=site.did,
                allocation__name__in=allocations.values("name"),
                digest=self.digest,
            )
            if is_upload or allocations.filter(checkpoint=self.digest).exists() or versions.exists():
                return locate_bundle_store(part.deployment.owner, self.digest), set()
            nodes = {
                allocation.node
                for allocation in allocations.select_related("node")
                if any(file.digest == self.digest for file in allocation.workload.datasets)
            }
            if nodes:
                return require_shareable_original(part.deployment.owner, self.digest), nodes
        raise not_found("file", self.digest[:16])


def read_bundle_chunks(store: FileStore, digest: str, chunks: Iterable[str]) -> Iterator[bytes]:
    """Yield chunks of a bundle. Raise Refusal at one of another bundle, whether the store has it or not."""
    for chunk in chunks:
        if not store.is_chunk_in_bundle(digest, chunk):
            raise Refusal("not_found", f"the chunk {chunk[:16]} does not belong to these files", status=404)
        yield store.read(chunk)


@dataclass(frozen=True, slots=True)
class ResultsDownload:
    """The chunks of a stored version of results, or of a snapshot of a running attempt, for its orchestrator."""

    ensemble_id: str
    epoch: int
    allocation_name: str
    attempt: int
    digest: str

    @property
    def behavior(self) -> str:
        return build_allocation_path(self.ensemble_id, "results/chunks")

    def require_source(self, site: Identity) -> Allocation:
        """Return the allocation. Raise Refusal if its results may not be copied now, or the site has no right."""
        allocation = get_job_instance(site, self.ensemble_id, self.epoch, self.allocation_name)
        if not list_job_versions(allocation).filter(digest=self.digest).exists():
            _require_capability(site, self.behavior)  # only stored versions outlast the agreement
            require_snapshot_access(allocation, self.attempt)
        return allocation


Download = BundleDownload | ResultsDownload
KINDS: Final[dict[str, type[Download]]] = {kind.__name__: kind for kind in get_args(Download)}


def issue_download_ticket(site: Identity, download: Download) -> str:
    """Return the signed text with which a site opens the stream. No row stores it."""
    return signing.dumps([site.pk, type(download).__name__, astuple(download)], salt=SALT)


def parse_download_ticket(ticket: str) -> tuple[Identity, Download]:
    """Return who got a ticket, and for what. Raise Refusal unless this site has just signed it."""
    try:
        site_id, kind, fields = signing.loads(ticket, salt=SALT, max_age=TICKET_LIFETIME_S)
    except signing.BadSignature, ValueError:
        raise Refusal("ticket_spent", "this ticket has expired, or is not of this site", status=403) from None
    return Identity.objects.get(pk=site_id), KINDS[kind](*fields)


def find_download_refusal(site: Identity, download: Download) -> Refusal | None:
    """Return why a site may not begin or continue a download, or None."""
    try:
        if isinstance(download, BundleDownload):
            _require_capability(site, download.behavior)
        download.require_source(site)
    except Refusal as refusal:
        return refusal
    return None


def _require_capability(site: Identity, path: str) -> None:
    require_agreement_not_ended(site.did)
    if refusal := find_capability_refusal(site, path):
        raise refusal


def stream_download(site: Identity, download: Download, chunks: Iterable[str]) -> Iterator[bytes]:
    """Yield these chunks of a bundle."""
    if isinstance(download, BundleDownload):
        store, _ = download.require_source(site)
        yield from read_bundle_chunks(store, download.digest, chunks)
    else:
        yield from get_snapshot_source().read_chunks(download.require_source(site), download.digest, chunks)


def find_download_rate_limit(site: Identity, download: Download) -> GuestRateLimit | None:
    """Return the limit of the machine from which a guest's site downloads; None if the site is no guest here."""
    if isinstance(download, BundleDownload):
        return None
    allocation = get_job_instance(site, download.ensemble_id, download.epoch, download.allocation_name)
    return GuestRateLimit(allocation.node_id, site)
