"""`budget`: shows and limits what people and teams spend on other sites."""

from __future__ import annotations

import click

from deployments.billing.cost.rules.lines import format_money_amounts
from dmsweb.cli.common import answers
from dmsweb.cli.common.output import Output, table
from dmsweb.cli.common.session import Session, verb, verbs

budget = verbs("budget", help="Show or limit what people and teams spend on other sites each month.")


def _show(session: Session, answer: answers.BudgetList) -> None:
    def people(out: Output) -> None:
        rows = [
            [
                one["For"],
                format_money_amounts([one["Spent"]]),
                format_money_amounts([one["Amount"]]),
                f"{one['Percent']} %",
            ]
            for one in answer["Budgets"]
        ]
        out.table(table(["for", "spent this month", "budget", "used"], rows), "no budgets")

    session.show(answer, people)


@verb("list", help="List your budgets and those of your teams; an operator sees all.", group=budget)
def listing(session: Session) -> None:
    _show(session, session.call("/dms/node/cost/budget/list"))


@verb(
    "set",
    help="Give a person, or ORGANISATION/TEAM, an amount for each month, such as '200 EUR'.",
    group=budget,
)
@click.argument("name")
@click.argument("amount", nargs=-1, required=True)
def set_(session: Session, name: str, amount: tuple[str, ...]) -> None:
    _show(session, session.call("/dms/node/cost/budget/set", {"For": name, "Amount": " ".join(amount)}))


@verb("remove", help="Remove the budgets of a person or a team.", group=budget)
@click.argument("name")
def remove(session: Session, name: str) -> None:
    """Invoke /dms/node/cost/budget/set without an amount."""
    _show(session, session.call("/dms/node/cost/budget/set", {"For": name, "Amount": ""}))
