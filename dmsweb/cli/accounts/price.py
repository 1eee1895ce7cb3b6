"""`ask-above`, and the question that commands ask above this amount before they deploy."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any, Final

import click

from capabilities.rules.refusal import Refusal
from dmsweb.cli.accounts.consent import machines
from dmsweb.cli.common import answers
from dmsweb.cli.common.lacking import is_lacking
from dmsweb.cli.common.output import Output
from dmsweb.cli.common.session import Session, verb
from node.capability.rules.money import ABOVE_LIMIT, InvalidSettingError, Money

PRICE: Final = "/dms/node/deployment/price"

agreed = click.option("--yes", is_flag=True, help="Deploy without a question, whatever it costs.")


@verb(
    "ask-above",
    help="Set the price for an hour above which you are asked before something is deployed, such as '1 EUR'; '' "
    "never asks.",
)
@click.argument("amount", metavar="AMOUNT")
def ask_above(session: Session, amount: str) -> None:
    try:
        limit = Money.parse(amount.strip().upper()).document() if amount.strip() else {}
    except InvalidSettingError as fault:
        raise click.UsageError(f"{amount[:80]}: {fault}; write for example '1 EUR'") from None
    answer = session.call("/dms/node/deployment/price/limit", {"Limit": limit})
    session.show(answer, lambda out: _tell(out, answer["Limit"]))


def _tell(out: Output, limit: dict[str, str]) -> None:
    if limit:
        out.line(f"you are asked first if a deployment costs more than {Money.parse(limit)} an hour")
    else:
        out.line("you are never asked about the price")


def consent(session: Session, ensemble: str | dict[str, Any], *, yes: bool, own: bool = False) -> bool:
    """Ask about the price before files are uploaded. Return whether the person agrees; raise Refusal if not.

    `call_agreed` asks whoever was not asked here.
    """
    if yes:
        return True
    try:
        why = session.call(PRICE, {"Ensemble": ensemble, **machines(own=own)}).get("Ask")
    except Refusal as refusal:
        # Sites of earlier releases do not know the question, and some tokens may only deploy.
        if is_lacking(refusal):
            return False
        raise
    if why:
        _ask(session, why)
    return bool(why)


@answers.of_helper
def call_agreed(session: Session, path: str, payload: Mapping[str, object], *, yes: bool) -> object:
    """Invoke a behavior that deploys something. If the site refuses because of the price, ask and invoke it again."""
    try:
        return session.call(path, payload)
    except Refusal as refusal:
        if refusal.code != ABOVE_LIMIT:
            raise
        if not yes:
            _ask(session, refusal.detail)
    # Only sites that refuse so know this member.
    return session.call(path, {**payload, "Agreed": True})


def _ask(session: Session, why: str) -> None:
    session.output.log(why)
    if not (sys.stdin.isatty() and click.confirm("Deploy?", err=True)):
        raise Refusal(ABOVE_LIMIT, f"not deployed: {why}", hint="--yes deploys it all the same")
