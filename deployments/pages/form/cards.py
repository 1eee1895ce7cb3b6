"""The form's tiles for the kinds of GPUs in the pool. They come from bids that the form has anyway."""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from capabilities.rules.units import GIB
from deployments.bids.rules.signed import GpuKind
from deployments.pages.form import rules
from deployments.pages.form.draft import DeploymentDraft
from deployments.placement.choice import PricedBid
from node.machines.rules.resources import Gpu, Resources
from node.profile.rules.money import InvalidSettingError, Rates


@dataclass(frozen=True, slots=True)
class CardTile:
    """One kind of card on all machines, and the size that asks for it. `price` is that of the whole size."""

    size: rules.SizePreset
    name: str
    memory_bytes: int = 0
    free: int = 0
    offered: int = 0
    price: str = ""


def list_card_tiles(draft: DeploymentDraft, bids: Iterable[PricedBid]) -> list[CardTile]:
    """Return a tile for each kind of card that the bidding machines offer, the smallest first."""
    if not rules.has_gpu_size(draft.template):
        return []
    offers = defaultdict[tuple[int, str], list[tuple[GpuKind, PricedBid]]](list)
    for bid in {bid.node.peer_id: bid for bid in bids}.values():
        for kind in bid.terms.gpus:
            offers[kind.vram_bytes, kind.name].append((kind, bid))
    tiles, seen_names = [], set[str]()
    for (memory_bytes, name), machines in sorted(offers.items()):
        # Some models are sold in two sizes.
        card = f"{name}:{memory_bytes >> 20}MiB" if name in seen_names else name
        seen_names.add(name)
        size = rules.make_card_size(draft.template, card)
        pricing = [bid for kind, bid in machines if kind.free] or [bid for _, bid in machines]
        tiles.append(
            CardTile(
                size=size,
                name=name,
                memory_bytes=memory_bytes,
                free=sum(kind.free for kind, _ in machines),
                offered=sum(kind.offered for kind, _ in machines),
                price=_describe_lowest_price(size, pricing),
            )
        )
    # The choice stays in view until the person makes another one.
    if draft.size.startswith(rules.CARD_PREFIX) and all(tile.size.key != draft.size for tile in tiles):
        chosen = rules.make_card_size(draft.template, draft.values["gpus"])
        tiles.append(CardTile(chosen, chosen.title))
    return tiles


def _describe_lowest_price(size: rules.SizePreset, bids: Sequence[PricedBid]) -> str:
    """Return nothing where prices cannot be compared. A machine of this site costs its people nothing."""
    if any(not bid.node.site or not (bid.terms.rates or bid.terms.price) for bid in bids):
        return "No charge"
    resources = Resources(round(size.cores * 100), round(size.ram * GIB), round(size.disk * GIB), (Gpu(),))
    try:
        prices = {
            Rates.parse(bid.terms.rates or bid.terms.price).compute_hourly_price(resources) for bid in bids
        }
    except InvalidSettingError:
        return ""
    lowest = min(prices, key=lambda price: price.amount)
    if not lowest.amount:
        return "No charge"
    if any(price.currency != lowest.currency for price in prices):
        return ""
    return f"{'from ' if len(prices) > 1 else ''}{lowest.words}/h"
