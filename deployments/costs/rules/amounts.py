"""Decimal arithmetic of charges. A line has eight decimals, a total has two, and halves are rounded up."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from decimal import ROUND_HALF_UP, Context, Decimal
from enum import StrEnum
from typing import Final

from node.profile.rules.money import Money

# No price times a number of seconds comes near so many digits.
EXACT: Final = Context(prec=100, rounding=ROUND_HALF_UP)
LINE_PRECISION: Final = Decimal("0.00000001")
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


def compute_charge_amount(price: Decimal, per_s: int, quantity: int) -> Decimal:
    """Return what `quantity` seconds cost at `price` for `per_s` seconds; with `ONCE`, what so many times cost."""
    return EXACT.divide(EXACT.multiply(price, quantity), per_s or 1).quantize(LINE_PRECISION, context=EXACT)


def sum_exactly(amounts: Iterable[Decimal]) -> Decimal:
    """Return the exact sum of amounts of one currency."""
    running_total = Decimal(0)
    for amount in amounts:
        running_total = EXACT.add(running_total, amount)
    return running_total


def round_to_cents(amount: Decimal) -> Decimal:
    """Return an amount with two decimals."""
    return EXACT.plus(amount.quantize(CENT, context=EXACT))  # without a negative zero


def format_money(money: Money) -> str:
    """Write money to the cent: `1,200.50 EUR`, `< 0.01 EUR`."""
    if money.amount > 0 and not round_to_cents(money.amount):
        return f"< {CENT} {money.currency}"
    return f"{round_to_cents(money.amount):,f} {money.currency}"


def format_billed_time(seconds: int) -> str:
    """Write seconds as people say them: `40 s`, `12 min`, `1,250.5 h`."""
    if seconds < 120:
        return f"{seconds} s"
    return f"{round(seconds / 60)} min" if seconds < HOUR_S else f"{seconds / HOUR_S:,.1f} h"


@dataclass(slots=True)
class CostSum:
    """The seconds that instances have run, and the money in each currency."""

    seconds: int = 0
    amounts: dict[str, Decimal] = field(default_factory=dict)

    def add(self, seconds: int, amounts: Iterable[Money]) -> None:
        """Count more seconds and more money."""
        self.seconds += seconds
        for money in amounts:
            if money.amount:
                self.amounts[money.currency] = EXACT.add(
                    self.amounts.get(money.currency, Decimal(0)), money.amount
                )

    def add_rounded(self, seconds: int, totals: Sequence[Money]) -> None:
        """Count the totals of a statement. Less than a cent stays listed as 0.00, as it was before the signing."""
        self.add(seconds, totals)
        for money in totals:
            self.amounts.setdefault(money.currency, Decimal(0))

    @property
    def exact(self) -> list[Money]:
        """The money, in the order of the currencies."""
        return [Money(amount, currency) for currency, amount in sorted(self.amounts.items())]

    @property
    def rounded(self) -> list[Money]:
        """The same to the cent."""
        return [Money(round_to_cents(money.amount), money.currency) for money in self.exact]


def compute_balance(earned: Iterable[Money], spent: Iterable[Money]) -> list[Money]:
    """Return for each currency what the other site owes; a negative amount is owed to it."""
    difference = CostSum()
    difference.add(0, earned)
    difference.add(0, (Money(money.amount.copy_negate(), money.currency) for money in spent))
    return difference.exact
