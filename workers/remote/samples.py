"""Usage samples of allocations on other sites: this site asks all of them at once for the newest ones."""

import logging
from collections.abc import Iterator, Mapping
from datetime import datetime, timedelta
from typing import Any

from django.core.cache import cache
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments.allocations.services.usage import is_first_in_step, store_allocation_samples
from deployments.models import Allocation, AllocationSample, Part
from deployments.rules.paths import build_allocation_path
from node.models import Peer
from node.peers.services.sending import PeerRequest, ask_many

logger = logging.getLogger(__name__)
OPTIONAL = (
    "cpu_ns",
    "ram_limit_bytes",
    "rx_bytes",
    "tx_bytes",
    "read_bytes",
    "written_bytes",
    "disk_used_bytes",
)
INTEGER_MAX = 2**63
GPUS_MAX = 64  # of one allocation
GPU_FIELDS = ("index", "busy_percent", "vram_used_bytes", "vram_used_by_all_bytes", "vram_granted_bytes")


class RemoteSampler:
    """Fetches samples. The cache has the times of each allocation's newest one, so that no worker stores it again."""

    def collect_samples(self) -> int:
        """Ask once; return how many samples were stored."""
        running = self._list_running_parts()
        peers = {peer.did: peer for peer in Peer.objects.filter(did__in={part.site for part, _ in running})}
        requests: list[PeerRequest] = []
        rows_by_request: dict[int, dict[str, Allocation]] = {}
        for part, rows in running:
            if part.site in peers:
                behavior = build_allocation_path(part.deployment_id, "stats")
                requests.append(PeerRequest(peers[part.site], behavior, {"Epoch": part.epoch}))
                rows_by_request[id(requests[-1])] = rows
        stored_count = 0
        for request, response in ask_many(requests, timeout_s=NUMBERS.remote_samples_timeout_s):
            if isinstance(response, Refusal):
                logger.info("usage on %s: %s", request.to, response.detail)
                continue
            try:
                stored_count += store_allocation_samples(
                    list(self._parse_samples(rows_by_request[id(request)], response.payload, timezone.now()))
                )
            except (KeyError, TypeError, ValueError, AttributeError) as error:
                logger.warning("usage on %s: not understood: %s", request.to, error)
        return stored_count

    def _list_running_parts(self) -> list[tuple[Part, dict[str, Allocation]]]:
        """Return the parts with running allocations, and these by id."""
        running = []
        for part in Part.objects.filter(state=Part.State.ALLOCATED).order_by("pk"):
            rows = Allocation.objects.filter(
                deployment=part.deployment_id,
                node__site=part.site,
                status=Allocation.Status.RUNNING,
            )
            by_id = {row.pk: row for row in rows.defer("spec")}
            if by_id:
                running.append((part, by_id))
        return running

    def _parse_samples(
        self, rows: Mapping[str, Allocation], usage: Mapping[str, Any], now: datetime
    ) -> Iterator[AllocationSample]:
        by_name = {str(row): row for row in rows.values()}
        # Samples are compared by the time of the other site's clock, and stored with the time of this one's.
        remote_now = datetime.fromisoformat(usage["Now"])
        for sample in usage["Samples"]:
            row = by_name.get(str(sample["allocation"]))
            if row is None:
                continue
            before = cache.get(f"remote-sample:{row.pk}")
            if before is not None and before[0] == sample["at"]:
                continue
            age = max(remote_now - datetime.fromisoformat(sample["at"]), timedelta())
            if age > timedelta(seconds=3 * NUMBERS.allocation_sample_s):
                continue
            at = now - age
            cache.set(
                f"remote-sample:{row.pk}", [sample["at"], at.isoformat()], NUMBERS.allocation_samples_step_s
            )
            percent = sample.get("cpu_percent")
            yield AllocationSample(
                allocation_id=row.pk,
                at=at,
                attempt=_parse_count(sample["attempt"]),
                kept=is_first_in_step(at, datetime.fromisoformat(before[1]) if before else None),
                cpu_percent=None if percent is None else float(percent),
                ram_used_bytes=_parse_count(sample.get("ram_used_bytes") or 0),
                pids=_parse_count(sample.get("pids") or 0) % 2**31,
                gpus=list(_parse_gpus(sample.get("gpus"))),
                **{
                    name: None if sample.get(name) is None else _parse_count(sample[name])
                    for name in OPTIONAL
                },
            )


def _parse_gpus(gpus: Any) -> Iterator[dict[str, Any]]:
    """Yield the known figures of each GPU, without other members of the answer."""
    for gpu in gpus[:GPUS_MAX] if isinstance(gpus, list) else ():
        figures = {name: gpu.get(name) for name in GPU_FIELDS}
        numeric = {name: value if isinstance(value, int | float) else None for name, value in figures.items()}
        yield {"model": str(gpu.get("model", ""))[:100]} | numeric


def _parse_count(value: Any) -> int:
    count = int(value)
    if not 0 <= count < INTEGER_MAX:
        raise ValueError(f"{count} is no count")
    return count
