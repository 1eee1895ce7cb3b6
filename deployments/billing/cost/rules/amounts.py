"""Decimal arithmetic of charges. A line has eight decimals, a total has two, and halves are rounded up."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from decimal import ROUND_HALF_UP, Context, Decimal
from enum import StrEnum
from typing import Final

from node.capability.rules.money import Money

# No price times a number of seconds comes near so many digits.
EXACT: Final = Context(prec=100, rounding=ROUND_HALF_UP)
LINE: Final = Decimal("0.00000001")
CENT: Final = Decimal("0.01")
HOUR_S: Final = 3_600
# The `per` of a price that is due once.
ONCE: Final = 0


class ChargeKind(StrEnum):
    """The thing that a charge is for."""

    WORK = "work"  # the time of one instance
    VOLUME = "volume"
    FEE = "fee"  # an allocation or a deployment has started under a contract
    DEPLOYMENT = "deployment"  # the time in which any instance of a deployment runs under a contract
    RENT = "rent"


def amount_of(price: Decimal, per_s: int, quantity: int) -> Decimal:
    """Return what `quantity` seconds cost at `price` for `per_s` seconds; with `ONCE`, what so many times cost."""
    return EXACT.divide(EXACT.multiply(price, quantity), per_s or 1).quantize(LINE, context=EXACT)


def total(amounts: Iterable[Decimal]) -> Decimal:
    """Return the exact sum of amounts of one currency."""
    found = Decimal(0)
    for amount in amounts:
        found = EXACT.add(found, amount)
    return found


def cents(amount: Decimal) -> Decimal:
    """Return an amount with two decimals."""
    return EXACT.plus(amount.quantize(CENT, context=EXACT))  # without a negative zero


def in_words(money: Money) -> str:
    """Write money to the cent: `1,200.50 EUR`, `< 0.01 EUR`."""
    if money.amount > 0 and not cents(money.amount):
        return f"< {CENT} {money.currency}"
    return f"{cents(money.amount):,f} {money.currency}"


def hours_in_words(seconds: int) -> str:
    """Write seconds as people say them: `40 s`, `12 min`, `1,250.5 h`."""
    if seconds < 120:
        return f"{seconds} s"
    return f"{round(seconds / 60)} min" if seconds < HOUR_S else f"{seconds / HOUR_S:,.1f} h"


@dataclass(slots=True)
class Sum:
    """The seconds that instances have run, and the money in each currency."""

    seconds: int = 0
    amounts: dict[str, Decimal] = field(default_factory=dict)

    def add(self, seconds: int, amounts: Iterable[Money]) -> None:
        """Count more seconds and more money."""
        self.seconds += seconds
        for one in amounts:
            if one.amount:
                self.amounts[one.currency] = EXACT.add(self.amounts.get(one.currency, Decimal(0)), one.amount)

    def add_rounded(self, seconds: int, totals: Sequence[Money]) -> None:
        """Count the totals of a statement. Less than a cent stays listed as 0.00, as it was before the signing."""
        self.add(seconds, totals)
        for one in totals:
            self.amounts.setdefault(one.currency, Decimal(0))

    @property
    def exact(self) -> list[Money]:
        """The money, in the order of the currencies."""
        return [Money(amount, currency) for currency, amount in sorted(self.amounts.items())]

    @property
    def rounded(self) -> list[Money]:
        """The same to the cent."""
        return [Money(cents(one.amount), one.currency) for one in self.exact]


def balance(given: Iterable[Money], taken: Iterable[Money]) -> list[Money]:
    """Return for each currency what the other site owes; a negative amount is owed to it."""
    found = Sum()
    found.add(0, given)
    found.add(0, (Money(one.amount.copy_negate(), one.currency) for one in taken))
    return found.exact
