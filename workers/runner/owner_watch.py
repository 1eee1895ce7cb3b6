"""Gives a GPU back to the owner of an interruptible machine when their own programs use it."""

from collections.abc import Iterable
from datetime import datetime

from capabilities.config.numbers import NUMBERS
from deployments.lending.services import reclaim_gpus
from node.machines.rules.gpu_state import make_gpu_key
from node.machines.rules.gpus import Gpu
from node.models import Node
from node.selectors import find_onboarded_resources


class OwnerWatch:
    """Remembers since when the owner has used each card of a node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._used_since: dict[str, datetime] = {}

    def review(self, used: Iterable[Gpu], now: datetime) -> None:
        """Record which GPUs the owner is using now, and reclaim those that have been in use long enough."""
        self._used_since = {key: self._used_since.get(key, now) for key in map(make_gpu_key, used)}
        # Allow a second of sampling jitter, which would otherwise delay the reclaim by a whole interval.
        threshold_s = NUMBERS.gpu_reclaim_after_s - 1
        keys_to_reclaim = {
            key for key, since in self._used_since.items() if (now - since).total_seconds() >= threshold_s
        }
        if keys_to_reclaim and (offer := find_onboarded_resources(self._node)):
            reclaim_gpus(self._node, keys_to_reclaim.intersection(map(make_gpu_key, offer.gpus)), now)
