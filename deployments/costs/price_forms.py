"""A form's button agrees to the price that the form showed, and to no price that was set since."""

from collections.abc import Callable
from typing import Final

from django.http import HttpRequest

from capabilities.rules.refusal import Refusal
from node.models import Peer
from node.profile.rules.money import HourlyTotal, parse_money_or_none

SHOWN_PRICE: Final = "shown_price"
ABOVE_SHOWN_PRICE: Final = "above_shown_price"


def format_shown_price(price: HourlyTotal) -> str:
    """Return the value of the hidden field `shown_price`: the exact sum for the machines of other sites."""
    return ",".join(map(str, price.amounts))


def require_shown_price(request: HttpRequest, fetch_price: Callable[[], HourlyTotal]) -> None:
    """Raise Refusal if the work costs more now than its form showed. A form without a price showed no charge."""
    if SHOWN_PRICE not in request.POST or not Peer.objects.exists():
        return
    shown = HourlyTotal.from_prices(map(parse_money_or_none, request.POST[SHOWN_PRICE].split(",")))
    if (price := fetch_price()).exceeds(shown):
        before = HourlyTotal(shown.amounts).words if shown.exceeds(HourlyTotal()) else "no charge"
        detail = f"it costs {price.words} now, but the form showed {before}"
        raise Refusal(
            ABOVE_SHOWN_PRICE, detail, status=409, hint="press the button again to accept this price"
        )
