"""How much the volumes of one owner may still grow on a node of this site."""

from __future__ import annotations

from capabilities.models import Identity
from deployments.storage.volume.selectors import disk_quota
from node.machine.rules.quantities import show_bytes
from node.machine.services.kept import kept_bytes
from node.machine.services.ledger import ledger
from node.models import Node
from node.selectors import onboarded
from node.volume.services import volumes_bytes


def rooms_on(node: Node, owner: Identity | None) -> list[tuple[int, str]]:
    """Return the bytes that each limit leaves, with a sentence about it."""
    rooms = []
    used, quota = disk_quota(owner)
    if quota is not None:
        left = max(0, quota - used)
        rooms.append((left, f"the owner's quota leaves room for {show_bytes(left)}"))
    if (offer := onboarded(node)) is not None:
        view = ledger(node)
        left = view.free.disk_bytes + view.spare_bytes
        rooms.append((left, f"{node.name} offers no more than {show_bytes(left)} of free disk"))
        if owner is not None and (percent := node.preferences.get("owner_share")):
            held = volumes_bytes(node, owner) + kept_bytes(node, owner=owner)
            left = max(0, int(offer.disk_bytes * percent / 100) - held)
            share = f"one owner may use {percent:g} % of {node.name}"
            rooms.append((left, f"{share}, which leaves room for {show_bytes(left)}"))
    return rooms
