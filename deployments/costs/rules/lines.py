"""The lines of a month and of a statement, in the words that pages, commands and spreadsheets share."""

from collections.abc import Iterable, Iterator, Mapping
from decimal import Decimal
from enum import StrEnum
from typing import Any, Final

from deployments.costs.rules.amounts import ChargeKind, format_billed_time, format_money
from deployments.costs.rules.contract import shorten_contract_did
from deployments.costs.rules.statement import Body, Line, Reading
from node.profile.rules.money import Money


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


def parse_money_amounts(amounts: Iterable[Mapping[str, object]]) -> list[Money]:
    """Return the amounts of an answer."""
    return [Money(Decimal(str(money["amount"])), str(money["currency"])) for money in amounts]


def format_money_amounts(amounts: Iterable[Mapping[str, object]]) -> str:
    """Write the amounts of an answer to the cent; empty if there are none."""
    return " and ".join(map(format_money, parse_money_amounts(amounts)))


def describe_balance(amounts: Iterable[Mapping[str, object]]) -> str:
    """Write who owes what; empty if nobody does."""
    owed = (
        f"{'they owe' if money.amount > 0 else 'you owe'} "
        f"{format_money(Money(money.amount.copy_abs(), money.currency))}"
        for money in parse_money_amounts(amounts)
        if money.amount
    )
    return ", ".join(owed)


def iter_month_csv_rows(
    month: str, by: LinesBy, lines: Iterable[Mapping[str, Any]]
) -> Iterator[dict[str, str]]:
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


def format_line_title(line: Line) -> str:
    """Return what a line of a statement is for."""
    name = line.name or line.subject[:8]
    return name if name and line.kind is ChargeKind.WORK else f"{KINDS[line.kind]} {name}".strip()


def format_anonymous_person(key: str) -> str:
    """Return the name of a person whose site has told only their key; empty without a key."""
    return key and f"person {key[:6]}"


def format_line_details(line: Line) -> str:
    """Return the person, the machine and the contract of a line."""
    person = line.person_name or format_anonymous_person(line.person)
    return " · ".join(
        filter(
            None,
            (person, line.machine_name, line.contract and f"contract {shorten_contract_did(line.contract)}"),
        )
    )


def format_meter_reading(line: Line, reading: Reading | None, *, exact: bool = False) -> str:
    """Write a reading of a line. `exact` shows each second and decimal, as a difference needs."""
    if reading is None:
        return "nothing"
    money = Money(Decimal(reading.amount), line.currency)
    time = f"{reading.seconds:,} s" if exact else format_billed_time(reading.seconds)
    price = str(money) if exact else format_money(money)
    return " · ".join([time] * (line.kind is not ChargeKind.FEE) + [price] * bool(line.currency))


def iter_statement_csv_rows(body: Body) -> Iterator[dict[str, str]]:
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
