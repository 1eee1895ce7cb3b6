"""How much the volumes of one owner may still grow on a node of this site."""

from typing import NamedTuple

from django.db.models import Max, Sum

from capabilities.models import Identity
from deployments.volumes.selectors import load_disk_quota
from node.machines.rules.quantities import format_byte_size
from node.machines.rules.resources import Resources
from node.machines.services.disk_usage import sum_kept_container_bytes
from node.machines.services.ledger import ledger
from node.models import Node, Onboarding, Volume
from node.selectors import find_onboarded_resources, local_node
from node.volumes.services import sum_settled_volume_bytes


class DiskLimit(NamedTuple):
    """The bytes that a limit leaves, with a sentence about it. All that shares the limit has the same `scope`."""

    left: int
    reason: str
    scope: str


def list_free_disk_by_limit(node: Node, owner: Identity | None) -> list[tuple[int, str]]:
    """Return the bytes that each limit leaves, with a sentence about it."""
    return [(limit.left, limit.reason) for limit in list_owner_limits(node, owner)]


def list_quota_limits(owner: Identity | None) -> list[DiskLimit]:
    """Return the limit that the owner's quota sets, if there is one."""
    used, quota = load_disk_quota(owner)
    if owner is None or quota is None:
        return []
    left = max(0, quota - used)
    return [
        DiskLimit(left, f"the owner's quota leaves space for {format_byte_size(left)}", f"quota:{owner.pk}")
    ]


def list_owner_limits(node: Node, owner: Identity | None) -> list[DiskLimit]:
    """Return the limits of the volumes to which no allocation writes."""
    limits = list_quota_limits(owner)
    if (offer := find_onboarded_resources(node)) is not None:
        view = ledger(node)
        left = view.free.disk_bytes + view.spare_bytes
        reason = f"{node.name} offers no more than {format_byte_size(left)} of free disk"
        limits.append(DiskLimit(left, reason, f"offer:{node.pk}"))
        if owner is not None and (percent := node.preferences.get("owner_share")):
            left = max(0, compute_unstored_share(node, owner, offer, percent))
            reason = f"one owner may use {percent:g} % of {node.name}, which leaves space for {format_byte_size(left)}"
            limits.append(DiskLimit(left, reason, f"share:{node.pk}:{owner.pk}"))
    return limits


def list_upload_limits(owner: Identity) -> list[DiskLimit]:
    """Return the limits of the files that an owner uploads to this node. A guest uploads before any bid."""
    if not owner.is_guest:
        return list_quota_limits(owner)
    node = local_node()
    limits = list_owner_limits(node, owner)
    if find_onboarded_resources(node) is None:
        # The node only passes the files on, so guests may store as much as would fit on another node.
        offers = Onboarding.objects.filter(node__site="", node__left_at=None)
        volumes = Volume.objects.filter(node=node, owner__kind__in=Identity.GUEST_KINDS)
        offered_bytes = offers.aggregate(size=Max("disk_bytes", default=0))["size"]
        left = max(0, offered_bytes - volumes.aggregate(size=Sum("settled_bytes", default=0))["size"])
        reason = f"this site offers no more than {format_byte_size(left)} of free disk"
        limits.append(DiskLimit(left, reason, f"offer:{node.pk}"))
    return limits


def compute_unstored_share(node: Node, owner: Identity, offer: Resources, percent: float) -> int:
    """Return the bytes of an owner's share of the offer that are not in their volumes or kept containers."""
    held = sum_settled_volume_bytes(node, owner) + sum_kept_container_bytes(node, owner=owner)
    return int(offer.disk_bytes * percent / 100) - held
