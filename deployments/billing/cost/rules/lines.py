"""The lines of a month and of a statement, in the words that pages, commands and spreadsheets share."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from decimal import Decimal
from enum import StrEnum
from typing import Any, Final

from deployments.billing.cost.rules.amounts import ChargeKind, hours_in_words, in_words
from deployments.billing.cost.rules.contract import short
from deployments.billing.cost.rules.statement import Body, Line, Reading
from node.capability.rules.money import Money


class LinesBy(StrEnum):
    """The thing that has a line of its own."""

    PERSON = "person"
    TEAM = "team"
    DEPLOYMENT = "deployment"
    MACHINE = "machine"


# The name of the line for what belongs to none of them, such as rent.
REST: Final = {
    LinesBy.PERSON: "nobody",
    LinesBy.TEAM: "no team",
    LinesBy.DEPLOYMENT: "rent",
    LinesBy.MACHINE: "no single machine",
}
KINDS: Final = {
    ChargeKind.WORK: "work",
    ChargeKind.VOLUME: "volume",
    ChargeKind.FEE: "fee",
    ChargeKind.DEPLOYMENT: "running time",
    ChargeKind.RENT: "rent",
}


def money_in(amounts: Iterable[Mapping[str, object]]) -> list[Money]:
    """Return the amounts of an answer."""
    return [Money(Decimal(str(one["amount"])), str(one["currency"])) for one in amounts]


def money_words(amounts: Iterable[Mapping[str, object]]) -> str:
    """Write the amounts of an answer to the cent; empty if there are none."""
    return " and ".join(map(in_words, money_in(amounts)))


def balance_words(amounts: Iterable[Mapping[str, object]]) -> str:
    """Write who owes what; empty if nobody does."""
    owed = (
        f"{'they owe' if one.amount > 0 else 'you owe'} {in_words(Money(one.amount.copy_abs(), one.currency))}"
        for one in money_in(amounts)
        if one.amount
    )
    return ", ".join(owed)


def month_rows(month: str, by: LinesBy, lines: Iterable[Mapping[str, Any]]) -> Iterator[dict[str, str]]:
    """Yield the lines of an answer for a spreadsheet: a row for each currency, the first with the seconds."""
    for line in lines:
        for number, money in enumerate(line["Amounts"] or [{"amount": "0", "currency": ""}]):
            yield {
                "month": month,
                "site": line["Site"],
                "direction": "given" if line["Given"] else "taken",
                by.value: line["Name"] or REST[by],
                "id": line["ID"],
                "seconds": str(0 if number else line["Seconds"]),
                **money,
            }


def title_of(line: Line) -> str:
    """Return what a line of a statement is for."""
    name = line.name or line.subject[:8]
    return name if name and line.kind is ChargeKind.WORK else f"{KINDS[line.kind]} {name}".strip()


def person_words(key: str) -> str:
    """Return the name of a person whose site has told only their key; empty without a key."""
    return key and f"person {key[:6]}"


def details_of(line: Line) -> str:
    """Return the person, the machine and the contract of a line."""
    person = line.person_name or person_words(line.person)
    return " · ".join(
        filter(None, (person, line.machine_name, line.contract and f"contract {short(line.contract)}"))
    )


def reading_words(line: Line, reading: Reading | None, *, exact: bool = False) -> str:
    """Write a reading of a line. `exact` shows each second and decimal, as a difference needs."""
    if reading is None:
        return "nothing"
    money = Money(Decimal(reading.amount), line.currency)
    time = f"{reading.seconds:,} s" if exact else hours_in_words(reading.seconds)
    price = str(money) if exact else in_words(money)
    return " · ".join([time] * (line.kind is not ChargeKind.FEE) + [price] * bool(line.currency))


def statement_rows(body: Body) -> Iterator[dict[str, str]]:
    """Yield the lines of a statement for a spreadsheet."""
    for line in body.lines:
        row = {
            "kind": line.kind.value,
            "name": line.name,
            "id": line.subject,
            "person": line.person_name or line.person,
            "machine": line.machine_name or line.machine,
            "contract": line.contract,
            "currency": line.currency,
        }
        for name, reading in (
            ("provider", line.provider),
            ("requestor", line.requestor),
            ("due", line.settled),
        ):
            row |= {f"{name}_{figure}": str(value) for figure, value in reading or Reading()}
        yield row
