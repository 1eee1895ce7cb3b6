"""The disk that the results of a job may take on its machine.

A file with holes, or with many names, takes more in a copy than the job has written. So the limits of a running job
do not bound its results.
"""

from dataclasses import dataclass
from typing import Self

from capabilities.rules.refusal import Refusal
from deployments.allocations.selectors import load_last_disk_use
from deployments.models import Allocation
from deployments.results.copies import NO_SPACE
from deployments.volumes.selectors import load_disk_quota
from node.machines.rules.quantities import format_byte_size
from node.selectors import find_onboarded_resources
from workers.volumes.limits import measure_real_disk


@dataclass(frozen=True, slots=True)
class ResultsLimit:
    """`disk_bytes` is the most that any job of the owner could get here. `reserve_bytes` stay free for a lender.

    `written_bytes` is what the job has written, as far as a copy fits. Its limits may have been lowered since.
    """

    disk_bytes: int
    reserve_bytes: int = 0
    written_bytes: int = 0

    @classmethod
    def for_job(cls, allocation: Allocation) -> Self:
        """Return the limit from the node's offer, the owner's share and quota, and the contract."""
        real_disk, offer = measure_real_disk(), find_onboarded_resources(allocation.node)
        offer_bytes = offer.disk_bytes if offer else real_disk.free_bytes
        limits = [int(offer_bytes * (allocation.node.preferences.get("owner_share") or 100) / 100)]
        if (quota_bytes := load_disk_quota(allocation.owner)[1]) is not None:
            limits.append(quota_bytes)
        if allocation.contract and (disk := allocation.contract.paper.terms.resource_configuration.disk):
            limits.append(disk.size)
        # A job that is ended for lack of space may save its results into the other half.
        reserve_bytes = real_disk.reserve_bytes // 2 if allocation.owner.is_guest else 0
        written_bytes = min(load_last_disk_use(allocation), real_disk.free_bytes // 2)
        return cls(max(min(limits), allocation.resources.disk_bytes), reserve_bytes, written_bytes)

    @property
    def stored_max_bytes(self) -> int:
        """The most that is stored. A job that ends at its disk limit has passed it, and keeps its results."""
        return 2 * max(self.disk_bytes, self.written_bytes)

    def compute_reserve_bytes(self, size_bytes: int) -> int:
        """Return what must stay free beside results of a size. Small ones do not wait for a lender's full disk."""
        return min(size_bytes, self.reserve_bytes)

    def require_space_to_restore(self, size_bytes: int, missing_bytes: int = 0) -> None:
        """Raise Refusal unless a container can get results of a size, of which `missing_bytes` have to be fetched."""
        size, needed_bytes = format_byte_size(size_bytes), size_bytes + missing_bytes
        if size_bytes > self.disk_bytes:
            detail = (
                f"they have {size}, and it may use {format_byte_size(self.disk_bytes)} of this machine's disk"
            )
            raise Refusal(NO_SPACE, detail, status=413)
        if needed_bytes + self.compute_reserve_bytes(needed_bytes) > measure_real_disk().free_bytes:
            raise Refusal(NO_SPACE, f"they have {size}, and the disk of this machine is too full", status=413)
