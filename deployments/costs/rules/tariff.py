"""The price of one instance. Both sites derive it from the same signed bid or contract when they commit it."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from decimal import ROUND_CEILING, ROUND_DOWN, Decimal
from typing import Any

from capabilities.rules.statements import Statement
from capabilities.rules.units import GIB
from deployments.costs.rules.amounts import EXACT, HOUR_S, LINE_PRECISION, sum_exactly
from deployments.costs.rules.terms import RESOURCE_FEES, SECONDS, Model, Payment
from deployments.statements.placement import VolumePrice
from node.machines.rules.resources import Resources
from node.profile.rules.money import HourlyTotal, InvalidSettingError, Money, Rates, parse_money_or_none


@dataclass(frozen=True, slots=True, kw_only=True)
class Tariff:
    """The `price` for `per_s` seconds. `volume` is the node's rate for a stored GiB, such as `0.02 EUR`."""

    price: str = "0"
    per_s: int = HOUR_S
    currency: str = ""
    volume: str = ""

    @classmethod
    def parse(cls, stored: Mapping[str, Any] | None) -> Tariff:
        """Return the tariff of an instance's row. An instance without one is free."""
        return cls(**stored or {})

    def document(self) -> dict[str, Any]:
        """Return it as JSON."""
        return asdict(self)


def derive_bid_rates(price: Mapping[str, str], rates: Mapping[str, str], needed: Resources) -> Rates:
    """Return the rates of a bid for these resources. One without a price is free.

    People and the placement see the price. So the price counts if the rates lead to more, or if there are none.
    """
    shown = parse_money_or_none(price) or Money(Decimal(0), "")
    with suppress(InvalidSettingError):
        if rates and not HourlyTotal.from_prices(
            [(parsed_rates := Rates.parse(rates)).compute_hourly_price(needed)]
        ).is_above_limit(shown):
            return parsed_rates
    return Rates(currency=shown.currency, amount=shown.amount)


def find_storage_price(rates: Mapping[str, str], machine: str) -> Statement | None:
    """Return what volumes cost by the rates of a bid, which its price for an hour does not show; None if nothing."""
    with suppress(InvalidSettingError):
        if (parsed_rates := Rates.parse(rates)).volume:
            rate = Rates(currency=parsed_rates.currency, volume=parsed_rates.volume)
            return VolumePrice(machine, rate.words)
    return None


def compute_tariff(rates: Rates, payment: Payment | None, needed: Resources, shares: int) -> Tariff:
    """Return the price of an instance under a contract's `payment`, or else by the rates of its bid.

    So many instances as `shares` divide the fixed amount of their ensemble node.
    """
    if payment is None:
        fixed = EXACT.divide(rates.amount, shares).quantize(LINE_PRECISION, ROUND_DOWN, EXACT)
        price, per_s, currency = EXACT.add(fixed, rates.compute_resource_cost(needed)), HOUR_S, rates.currency
    else:
        (price, per_s), currency = _compute_contract_price(payment, needed), payment.pricing_currency
    volume = str(Money(rates.volume, rates.currency)) if rates.volume else ""
    if not price:
        return Tariff(volume=volume)
    return Tariff(price=f"{price.normalize(EXACT):f}", per_s=per_s, currency=currency, volume=volume)


def _compute_contract_price(payment: Payment, needed: Resources) -> tuple[Decimal, int]:
    """Return the price of an instance, and for how many seconds. The other models do not charge by the instance."""
    if payment.payment_model is Model.TIME and payment.time_unit:
        return payment.get_fee("fee_per_time_unit"), SECONDS[payment.time_unit]
    if payment.payment_model is Model.RESOURCES and payment.resource_time_unit:
        amounts = (
            (needed.cpu_centicores, 100),
            (needed.ram_bytes, GIB),
            (needed.disk_bytes, GIB),
            (len(needed.gpus), 1),
        )
        parts = (
            EXACT.divide(EXACT.multiply(payment.get_fee(name), amount), unit)
            for name, (amount, unit) in zip(RESOURCE_FEES, amounts, strict=True)
        )
        return sum_exactly(parts), SECONDS[payment.resource_time_unit]
    return Decimal(0), HOUR_S


def compute_contract_hour_price(payment: Payment, parts: Sequence[Resources]) -> Money:
    """Return what these instances add to the bill in an hour. Rent and single fees do not grow with the time."""
    prices = [_compute_contract_price(payment, resources) for resources in parts]
    if payment.payment_model is Model.PERIODIC and payment.time_unit:
        prices = [(payment.get_fee("fee_per_time_unit"), SECONDS[payment.time_unit])]
    hour = sum_exactly(EXACT.multiply(price, HOUR_S // per_s) for price, per_s in prices)
    return Money(
        hour.quantize(LINE_PRECISION, ROUND_CEILING, EXACT).normalize(EXACT), payment.pricing_currency
    )
