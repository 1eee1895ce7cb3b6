"""Money: exact amounts with a currency, what a machine's owner asks for an hour, and the sum for a deployment."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from decimal import ROUND_CEILING, ROUND_HALF_UP, Context, Decimal, InvalidOperation
from typing import TYPE_CHECKING, Any, Final, TypedDict

from capabilities.rules.units import GIB

if TYPE_CHECKING:
    from node.machines.rules.resources import Resources

FREE: Final = "free"
# The refusal of a deployment that costs more than its owner wants to pay without being asked.
ABOVE_LIMIT: Final = "price_above_limit"
RATES_HINT: Final = 'write "0.02 EUR per core, 0.005 EUR per GiB, 0.40 EUR per GPU", "0.50 EUR", or "free"'
# The sum for an hour has so many decimals, and so has a rate.
DECIMALS: Final = 6
CURRENCY_PATTERN: Final = "[A-Z][A-Z0-9]{1,9}"
_CURRENCY: Final = re.compile(CURRENCY_PATTERN)
# Decimals of 40 characters can be added and multiplied exactly.
_EXACT: Final = Context(prec=100)
_RATE: Final = re.compile(
    r"(\S+)(?: +([A-Za-z]\w*))?(?: *(?:/|\bper\b|\bfor each\b) *(?:1 )?(\w+(?:-month)?)(?:[ -]hour)?)?",
    re.ASCII,
)
_UNITS: Final = {
    **dict.fromkeys(("core", "cores", "cpu"), "core"),
    **dict.fromkeys(("gib", "memory"), "memory"),
    **dict.fromkeys(("gpu", "gpus"), "gpu"),
    "gib-month": "volume",
    **dict.fromkeys(("", "hour", "h"), "amount"),
}


class InvalidSettingError(ValueError):
    """A setting is not valid; the message says what would be."""


@dataclass(frozen=True, slots=True)
class Money:
    """An exact amount in a currency. Nothing needs no currency."""

    amount: Decimal
    currency: str

    @classmethod
    def parse(cls, value: Any) -> Money:
        """Return the money of `{amount, currency}` or `0.50 EUR`. Raises InvalidSettingError."""
        if isinstance(value, str):
            number, _, unit = value.strip().partition(" ")
            value = {"amount": number, "currency": unit.strip()}
        if not isinstance(value, Mapping) or set(value) - {"amount", "currency"}:
            raise InvalidSettingError('money is {"amount": "0.50", "currency": "EUR"}')
        amount, currency = _parse_amount(value.get("amount")), value.get("currency")
        return cls(amount, _parse_currency(currency, needed=bool(amount)))

    def document(self) -> dict[str, str]:
        """Return it as JSON."""
        return {"amount": f"{self.amount:f}", "currency": self.currency}

    def find_amount_in_currency(self, currency: str) -> Decimal | None:
        """Return the amount in this currency; None if it is in another. Nothing is nothing in every currency."""
        return self.amount if self.currency == currency or not self.amount else None

    @property
    def words(self) -> str:
        """The money for people, rounded: `0.36 EUR`, `4 EUR`, `free`."""
        return f"{_format_rounded(self.amount)} {self.currency}" if self.amount else FREE

    def __str__(self) -> str:
        return f"{self.amount:f} {self.currency}".strip()


def parse_money_or_none(value: Any) -> Money | None:
    """Return the money in a bid; None if the bid names no price, or none that can be read."""
    try:
        return Money.parse(value) if value else None
    except InvalidSettingError:
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class Rates:
    """The rates of an owner for an hour: `core`, `memory` and `gpu` for each core, GiB and GPU.

    `amount` is a fixed part for each ensemble node. Earlier releases know only the fixed amount.
    `volume` is for each GiB that another site stores in volumes, and for 30 days."""

    currency: str = ""
    amount: Decimal = Decimal(0)
    core: Decimal = Decimal(0)
    memory: Decimal = Decimal(0)
    gpu: Decimal = Decimal(0)
    volume: Decimal = Decimal(0)

    @classmethod
    def parse(cls, value: Any) -> Rates:
        """Return the rates of their JSON, or of a text such as `0.02 EUR per core, 0.40 EUR per GPU` or `free`.

        Raises InvalidSettingError.
        """
        if isinstance(value, str):
            value = _parse_rates_text(value)
        if not isinstance(value, Mapping) or set(value) - {"currency", *PARTS}:
            raise InvalidSettingError(RATES_HINT)
        amounts = {name: _parse_amount(value.get(name, "0"), rate=name != "amount") for name in PARTS}
        return cls(currency=_parse_currency(value.get("currency"), needed=any(amounts.values())), **amounts)

    def document(self) -> dict[str, str]:
        """Return them as JSON; parts that cost nothing are left out, except the fixed amount."""
        parts = {
            name: f"{getattr(self, name):f}" for name in PARTS if name == "amount" or getattr(self, name)
        }
        return {"amount": parts.pop("amount"), "currency": self.currency} | parts

    def compute_resource_cost(self, needed: Resources) -> Decimal:
        """Return the exact sum for an hour of these resources, without the fixed part. A portion of a GPU is one."""
        cores = _EXACT.divide(_EXACT.multiply(self.core, needed.cpu_centicores), Decimal(100))
        memory = _EXACT.divide(_EXACT.multiply(self.memory, needed.ram_bytes), Decimal(GIB))
        return _EXACT.add(_EXACT.add(cores, memory), _EXACT.multiply(self.gpu, len(needed.gpus)))

    def compute_hourly_price(self, needed: Resources) -> Money:
        """Return the sum for an hour of an ensemble node. It is rounded up, so that a tiny sum does not become free."""
        if not (self.core or self.memory or self.gpu):
            return Money(self.amount, self.currency)
        total = _EXACT.add(self.amount, self.compute_resource_cost(needed))
        total = total.quantize(Decimal(1).scaleb(-DECIMALS), ROUND_CEILING, _EXACT)
        return Money(Decimal(_format_trimmed(total)), self.currency)

    @property
    def is_free(self) -> bool:
        """Whether every rate is zero."""
        return not any(getattr(self, name) for name in PARTS)

    @property
    def words(self) -> str:
        """The rates for people: `0.02 EUR per core, 0.40 EUR per GPU`. `Rates.parse` reads them."""
        parts = [
            f"{_format_trimmed(getattr(self, name))} {self.currency}{unit}"
            for name, unit in PARTS.items()
            if getattr(self, name)
        ]
        return ", ".join(parts) or FREE


# The parts of a price, and the text after the amount of each.
PARTS: Final = {
    "core": " per core",
    "memory": " per GiB",
    "gpu": " per GPU",
    "amount": "",
    "volume": " per GiB-month",
}


class TotalDocument(TypedDict, total=False):
    """A sum for an hour as JSON: an amount for each currency, and how many parts have no price."""

    amounts: list[dict[str, str]]
    unpriced: int
    words: str


@dataclass(frozen=True, slots=True)
class HourlyTotal:
    """The sum for an hour of a whole deployment, by currency. `unpriced` counts the parts without a price."""

    amounts: tuple[Money, ...] = ()
    unpriced: int = 0

    @classmethod
    def from_prices(cls, prices: Iterable[Money | None]) -> HourlyTotal:
        """Return the sum of these prices; None is a price that nobody knows."""
        by_currency: dict[str, Decimal] = {}
        unpriced = 0
        for price in prices:
            if price is None:
                unpriced += 1
            else:
                by_currency[price.currency] = _EXACT.add(
                    by_currency.get(price.currency, Decimal(0)), price.amount
                )
        if any(by_currency.values()):
            by_currency = {currency: amount for currency, amount in by_currency.items() if amount}
        return cls(
            tuple(Money(by_currency[currency], currency) for currency in sorted(by_currency)), unpriced
        )

    @property
    def words(self) -> str:
        """The sum for people: `0.36 EUR an hour`, `free`; empty if no part has a price."""
        if not self.amounts:
            return ""
        free = not any(money.amount for money in self.amounts)
        text = FREE if free else f"{' and '.join(money.words for money in self.amounts)} an hour"
        if self.unpriced:
            text += f", and {self.unpriced} part{'s' if self.unpriced > 1 else ''} without a price"
        return text

    def multiply(self, count: int) -> HourlyTotal:
        """Return the sum for so many deployments."""
        amounts = (Money(_EXACT.multiply(money.amount, count), money.currency) for money in self.amounts)
        return HourlyTotal(tuple(amounts), self.unpriced * count)

    def exceeds(self, other: HourlyTotal) -> bool:
        """Return whether the sum is higher than another in any currency."""
        before = {money.currency: money.amount for money in other.amounts}
        return any(money.amount > before.get(money.currency, 0) for money in self.amounts)

    def is_above_limit(self, limit: Money) -> bool:
        """Return whether the sum exceeds a limit. A sum in another currency always does: nobody can compare it."""
        return any(
            (amount := money.find_amount_in_currency(limit.currency)) is None or amount > limit.amount
            for money in self.amounts
        )

    def document(self) -> TotalDocument:
        """Return it as JSON."""
        return {
            "amounts": [money.document() for money in self.amounts],
            "unpriced": self.unpriced,
            "words": self.words,
        }


def _parse_rates_text(text: str) -> dict[str, str]:
    """Return the JSON of rates that a person wrote."""
    rates: dict[str, str] = {}
    if text.strip().lower() == FREE:
        return {"amount": "0", "currency": ""}
    for part in re.split(r",(?=\s)|;|\band\b", text.strip()):
        match = _RATE.fullmatch(part.strip())
        name = _UNITS.get((match[3] or "").lower()) if match else None
        if match is None or name is None or name in rates:
            raise InvalidSettingError(RATES_HINT)
        currency = (match[2] or "").upper() or rates.get("currency", "")
        if rates.setdefault("currency", currency) != currency:
            raise InvalidSettingError("all amounts of a price have the same currency")
        rates[name] = match[1]
    return rates


def _parse_amount(text: Any, *, rate: bool = False) -> Decimal:
    if not isinstance(text, str) or len(text) > 40:
        raise InvalidSettingError('the amount is a decimal in text, such as "0.50"')
    try:
        amount = Decimal(text)
    except InvalidOperation:
        raise InvalidSettingError(f"{text!r} is not a decimal number") from None
    # The sum of rates must stay an amount of this size.
    if not amount.is_finite() or amount < 0 or abs(amount.adjusted()) > (9 if rate else 18):
        raise InvalidSettingError(f"{text!r} is not a valid amount: write 0 or more, of an ordinary size")
    if rate and amount != round(amount, DECIMALS):
        raise InvalidSettingError(f"{text!r} has more than {DECIMALS} decimals")
    return amount


def _parse_currency(text: Any, *, needed: bool) -> str:
    if not needed and not text:
        return ""
    if not isinstance(text, str) or not _CURRENCY.fullmatch(text):
        raise InvalidSettingError("the currency is 2 to 10 capital letters, such as EUR")
    return text


def _format_trimmed(amount: Decimal) -> str:
    """Write an amount without needless zeros, but never with a single decimal: `4`, `0.50`, `0.005`."""
    whole, _, decimals = f"{amount:f}".partition(".")
    decimals = decimals.rstrip("0")
    return f"{whole}.{decimals.ljust(2, '0')}" if decimals else whole


def _format_rounded(amount: Decimal) -> str:
    """Write an amount for people, with as many decimals as matter."""
    for digits in (2, 4) if amount >= 1 else (4, DECIMALS):
        rounded = amount.quantize(Decimal(1).scaleb(-digits), ROUND_HALF_UP, _EXACT)
        if rounded:
            return _format_trimmed(rounded)
    return f"{amount:f}"
