"""`ask-above`, and the question that commands ask above this amount before they deploy."""

import sys
from collections.abc import Mapping

import click

from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.output import Output, replace_control_characters
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.client import answers
from dmsweb.client.submission import DeploymentOptions, Submitter
from node.profile.rules.money import ABOVE_LIMIT, InvalidSettingError, Money

accept_price_option = click.option(
    "--yes",
    is_flag=True,
    help="Do not ask for confirmation, whatever the price and whichever files are discarded.",
)


@cli_command(
    "ask-above",
    help="Set the price for an hour above which you are asked before something is deployed, such as '1 EUR'; '' "
    "never asks.",
)
@click.argument("amount", metavar="AMOUNT")
def ask_above(session: Session, amount: str) -> None:
    try:
        limit = Money.parse(amount.strip().upper()).document() if amount.strip() else {}
    except InvalidSettingError as error:
        raise click.UsageError(f"{amount[:80]}: {error}; write for example '1 EUR'") from None
    response = session.call("/dms/node/deployment/price/limit", {"Limit": limit})
    session.show(response, lambda out: _print_price_limit(out, response["Limit"]))


def _print_price_limit(out: Output, limit: dict[str, str]) -> None:
    if limit:
        out.print_line(f"you are asked first if a deployment costs more than {Money.parse(limit)} an hour")
    else:
        out.print_line("you are never asked about the price")


def confirm_price(session: Session, ensemble: str, *, yes: bool, own: bool = False, on: str = "") -> bool:
    """Ask about the price before files are uploaded. Return whether the person agrees; raise Refusal if not.

    `call_with_price_confirmation` asks whoever was not asked here.
    """
    submitter = create_submitter(session, yes=yes)
    submitter.check_ensemble(ensemble, DeploymentOptions(own_machines=own, on=on))
    return submitter.price_accepted


@answers.of_helper
def call_with_price_confirmation(
    session: Session, path: str, payload: Mapping[str, object], *, yes: bool
) -> object:
    """Invoke a behavior that deploys something. If the site refuses because of the price, ask and invoke it again."""
    return create_submitter(session, yes=yes).call(path, payload)


def create_submitter(session: Session, *, yes: bool) -> Submitter:
    """Return a submitter that asks its questions on the terminal."""

    def ask(question: str) -> bool | None:
        is_at_terminal = sys.stdin.isatty() and sys.stderr.isatty()
        return (
            click.confirm(replace_control_characters(question), err=True)
            if is_at_terminal and not yes
            else None
        )

    return Submitter(session, lambda reason: _prompt_to_deploy(session, reason), yes, ask)


def _prompt_to_deploy(session: Session, reason: str) -> None:
    session.output.log(reason)
    if not (sys.stdin.isatty() and click.confirm("Deploy?", err=True)):
        raise Refusal(ABOVE_LIMIT, f"not deployed: {reason}", hint="--yes deploys it all the same")
