"""`statement`: shows what sites owe each other, and signs, pays and verifies statements."""

from __future__ import annotations

import json
from typing import Final

import click
from pydantic import ValidationError

from capabilities.rules import gojson
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.billing.cost.rules.amounts import format_billed_time
from deployments.billing.cost.rules.lines import (
    REST,
    LinesBy,
    describe_balance,
    format_line_details,
    format_line_title,
    format_meter_reading,
    format_money_amounts,
    iter_month_csv_rows,
    iter_statement_csv_rows,
)
from deployments.billing.cost.rules.signed_documents import Deed
from deployments.billing.cost.rules.statement import SignedStatement
from dmsweb.cli.common import answers
from dmsweb.cli.common.output import Output, moment, table
from dmsweb.cli.common.reading import TEXT_FILE, read_text
from dmsweb.cli.common.session import Session, verb, verbs
from dmsweb.cli.common.simple import Cells, lists, says
from node.pages.rules.spreadsheets import format_csv
from node.pages.rules.states import STATES

FILE_MAX_BYTES: Final = 8 << 20

statement = verbs(
    "statement", help="Show what this site and others owe each other; sign, pay and verify statements."
)
site_option = click.option("--site", default="", metavar="NAME", help="Only those with this other site.")
csv_option = click.option("--csv", "as_csv", is_flag=True, help="Print the lines for a spreadsheet.")


def _figures(figures: answers.Figures | answers.CostLine) -> str:
    time = format_billed_time(figures["Seconds"]) if figures["Seconds"] else ""
    return ", ".join(filter(None, (format_money_amounts(figures["Amounts"]), time))) or "-"


def _state(name: str) -> str:
    return STATES[name].word.lower()


@verb(
    "month",
    help="Show the hours and the money of a month, such as 2026-03, by default of this one. "
    "Who is no operator sees their own spending and that of their teams.",
    group=statement,
)
@click.argument("month", default="")
@site_option
@click.option(
    "--by",
    type=click.Choice([one.value for one in LinesBy]),
    default=LinesBy.PERSON.value,
    show_default=True,
    help="Show a line for each of these.",
)
@csv_option
def month_(session: Session, month: str, site: str, by: str, as_csv: bool) -> None:
    answer = session.whole("/dms/node/cost/list", "Lines", at_once=10_000, Month=month, Site=site, By=by)

    def people(out: Output) -> None:
        if as_csv:
            click.echo(
                format_csv(iter_month_csv_rows(answer["Month"], LinesBy(by), answer["Lines"])), nl=False
            )
            return
        if not answer["Sites"]:
            out.line(f"no costs with other sites in {answer['Month']}")
            return
        sites = [
            [
                one["Name"],
                _figures(one["Given"]),
                _figures(one["Taken"]),
                describe_balance(one["Balance"]) or "even",
            ]
            for one in answer["Sites"]
        ]
        out.table(table([answer["Month"], "given", "taken", "balance"], sites))
        out.line()
        lines = [
            [
                one["Name"] or REST[LinesBy(by)],
                f"{'given to' if one['Given'] else 'taken from'} {one['Site']}",
                _figures(one),
            ]
            for one in answer["Lines"]
        ]
        out.table(table([by, "where", "by this site's meter"], lines))

    session.show(answer, people)


@verb("list", help="List the statements with other sites, the newest first.", group=statement)
@site_option
@lists("/dms/node/cost/statement/list", "Statements", empty="no statements", paged=True, Site="site")
def listing(one: answers.StatementInfo) -> Cells:
    return {
        "id": one["ID"][:8],
        "who": f"{one['Site']} pays" if one["Given"] else f"you pay {one['Site']}",
        "from": moment(one["Start"]),
        "until": moment(one["End"]),
        "due": _figures(one["Due"]),
        "state": _state(one["State"]) + (f"; {one['Differences']} differing" if one["Differences"] else ""),
    }


@verb("show", help="Show a statement with its lines.", group=statement)
@click.argument("key", metavar="ID")
@click.option("--signed", is_flag=True, help="Print the signed file, which `verify` checks.")
@csv_option
def show(session: Session, key: str, signed: bool, as_csv: bool) -> None:
    answer = session.call("/dms/node/cost/statement/info", {"ID": key})
    paper = SignedStatement.model_validate(answer["Document"]) if "Document" in answer else None
    if paper is None or not paper.is_fully_signed:
        waits = f"the statement is not signed by both sites yet: {answer['Trouble'] or 'they compare their meters'}"
        if signed or as_csv:
            raise Refusal("statement_unsigned", waits, status=409, hint="try again in a minute")
        session.show(answer, waits)
    elif signed:
        click.echo(json.dumps(paper.wire(), indent=1))
    elif as_csv:
        click.echo(format_csv(iter_statement_csv_rows(paper.statement)), nl=False)
    else:
        session.show(answer, lambda out: _tell(out, paper))


def _tell(out: Output, paper: SignedStatement) -> None:
    body = paper.statement
    out.line(f"statement {paper.id}, {body.start:%Y-%m-%d %H:%M:%S} to {body.end:%Y-%m-%d %H:%M:%S} UTC")
    # A site chooses its name freely, so only the DID tells who has signed.
    out.line(f"provider:  {body.provider} {body.provider_name!r}")
    out.line(f"requestor: {body.requestor} {body.requestor_name!r}")
    out.line(
        f"due: {format_money_amounts(one.wire() for one in body.totals or ()) or 'nothing'}; {_state(paper.standing)}"
    )
    if paid := paper.find_act(Deed.PAY):
        out.line(f"reference, which nobody has checked: {paid.reference!r}")
    rows = [
        [
            format_line_title(one),
            format_line_details(one),
            format_meter_reading(one, one.settled),
            f"provider: {format_meter_reading(one, one.provider, exact=True)}; "
            f"requestor: {format_meter_reading(one, one.requestor, exact=True)}"
            if one.differs
            else "",
        ]
        for one in body.lines
    ]
    if rows:
        out.line()
        out.table(table(["for", "", "due", "difference" * any(row[3] for row in rows)], rows))


@verb(
    "verify",
    help="Check the signatures and the sums in the file of a statement; needs no site.",
    group=statement,
)
@click.argument("file", type=TEXT_FILE)
def verify(session: Session, file: str) -> None:
    """Check a file that `show --signed` or the page has given."""
    try:
        paper = SignedStatement.model_validate(
            gojson.loads(read_text(file).encode(), max_bytes=FILE_MAX_BYTES)
        )
    except (ValidationError, gojson.InvalidJsonError) as fault:
        why = fault.detail if isinstance(fault, gojson.InvalidJsonError) else _first(fault)
        hint = f"{DMS} statement show ID --signed prints one"
        raise Refusal("invalid_statement", f"{file} is no statement: {why}", hint=hint) from None
    paper.verify()
    if not paper.is_fully_signed:
        raise Refusal("statement_unsigned", f"only {min(paper.signers)} has signed the statement")

    def people(out: Output) -> None:
        out.line("both sites have signed this, and its totals follow from its lines")
        _tell(out, paper)

    session.show({"Valid": True, "ID": paper.id, "State": paper.standing, "Document": paper.wire()}, people)


def _first(fault: ValidationError) -> str:
    first = fault.errors()[0]
    return f"{'.'.join(map(str, first['loc'])) or 'the file'}: {first['msg']}"[:300]


@verb("close", help="Draw up the statement for a site now, and not at the end of the month.", group=statement)
@click.argument("site")
@says("/dms/node/cost/statement/close", Site="site")
def close(answer: answers.StatementInfo) -> str:
    return f"statement {answer['ID'][:8]} is being signed; {DMS} statement show {answer['ID'][:8]} shows it"


@verb(
    "paid",
    help="Mark a statement as paid. The reference is kept as text, and nobody checks it.",
    group=statement,
)
@click.argument("key", metavar="ID")
@click.argument("reference")
@says("/dms/node/cost/statement/paid", ID="key", Reference="reference")
def paid(answer: answers.StatementInfo) -> str:
    state = "is paid" if answer["State"] == "paid" else f"is marked as paid; {answer['Site']} confirms that"
    return f"statement {answer['ID'][:8]} {state}"


@verb("confirm", help="Confirm that a statement is paid, as the other site says.", group=statement)
@click.argument("key", metavar="ID")
@says("/dms/node/cost/statement/confirm", ID="key")
def confirm(answer: answers.StatementInfo) -> str:
    return f"statement {answer['ID'][:8]} is paid"


@verb(
    "names", help="Choose whether a site is told the names of the people whose work it runs.", group=statement
)
@click.argument("site")
@click.argument("choice", type=click.Choice(["tell", "keep"]))
def names(session: Session, site: str, choice: str) -> None:
    answer = session.call("/dms/node/cost/names", {"Site": site, "Tell": choice == "tell"})
    told = "is told" if choice == "tell" else "is not told"
    session.show(answer, f"{site} {told} whose work starts there from now on")
