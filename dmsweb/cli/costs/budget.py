"""`budget`: shows and limits what people and teams spend on other sites."""

import click

from deployments.costs.rules.lines import format_money_amounts
from dmsweb.cli.common.output import Output, build_table
from dmsweb.cli.common.session import Session, cli_command, create_command_group
from dmsweb.client import answers

budget = create_command_group(
    "budget", help="Show or limit what people and teams spend on other sites each month."
)


def _print_budgets(session: Session, response: answers.BudgetList) -> None:
    def render(out: Output) -> None:
        rows = [
            [
                entry["For"],
                format_money_amounts([entry["Spent"]]),
                format_money_amounts([entry["Amount"]]),
                f"{entry['Percent']} %",
            ]
            for entry in response["Budgets"]
        ]
        out.print_table(build_table(["for", "spent this month", "budget", "used"], rows), "no budgets")

    session.show(response, render)


@cli_command("list", help="List your budgets and those of your teams; an operator sees all.", group=budget)
def listing(session: Session) -> None:
    _print_budgets(session, session.call("/dms/node/cost/budget/list"))


@cli_command(
    "set",
    help="Give a person, or ORGANISATION/TEAM, an amount for each month, such as '200 EUR'.",
    group=budget,
)
@click.argument("name")
@click.argument("amount", nargs=-1, required=True)
def set_(session: Session, name: str, amount: tuple[str, ...]) -> None:
    _print_budgets(
        session, session.call("/dms/node/cost/budget/set", {"For": name, "Amount": " ".join(amount)})
    )


@cli_command("remove", help="Remove the budgets of a person or a team.", group=budget)
@click.argument("name")
def remove(session: Session, name: str) -> None:
    """Invoke /dms/node/cost/budget/set without an amount."""
    _print_budgets(session, session.call("/dms/node/cost/budget/set", {"For": name, "Amount": ""}))
