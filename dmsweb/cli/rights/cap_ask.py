"""`cap check` and `cap inspect`: whether a DID may invoke a behavior and why, and what a token says."""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import cast

import click

from dmsweb.cli.common import answers
from dmsweb.cli.common.output import EXIT_FAILED, EXIT_UNKNOWN, Output, moment
from dmsweb.cli.common.session import Session, verb
from dmsweb.cli.rights.cap import NODE, cap, context_option, did_of_subject, read_tokens


@verb(
    "check",
    help="Check whether somebody may invoke a behavior, and show the chain of tokens or what is missing.",
    group=cap,
)
@context_option
@click.option("--who", required=True, metavar="DID", help="A DID, or an account of this site.")
@click.option("--can", required=True, metavar="PATH", help="Capability path, such as that of a behavior.")
@click.option("--on", default="", metavar="NODE", help="DID of the node; default: this site's.")
def check(session: Session, context: str, who: str, can: str, on: str) -> None:
    """Exit with code 1 if the call is not allowed, and with 4 if only the other node knows and did not answer."""
    who = did_of_subject(session, who)
    from node.cap.behaviors.check import evaluate_capability_check

    answer = cast(
        "answers.CapCheckResponse",
        evaluate_capability_check(who, can, on, "" if context == NODE else context).wire(),
    )
    session.show(answer, lambda out: _told(out, answer))
    if not answer["Allowed"]:
        session.exit(EXIT_FAILED if answer["Known"] else EXIT_UNKNOWN)


def _told(out: Output, answer: answers.CapCheckResponse) -> None:
    word = "yes" if answer["Allowed"] else "no" if answer["Known"] else "unknown"
    out.line(f"{word}: {answer['Why']}")
    _draw(out, answer["Chain"])
    if answer["Missing"]:
        out.line(f"missing: {answer['Missing']}")
    for command in answer["Commands"]:
        out.line(f"  {command}")


@verb("inspect", help="Show a token and its chain, and whether each link is valid.", group=cap)
@click.argument("tokens", metavar="TOKEN|FILE|-")
def inspect(session: Session, tokens: str) -> None:
    """Draw each chain. Exit with code 1 if a link is not valid. This verb needs no site."""
    from capabilities.token.rules.inspection import inspect_token_chain

    now_ns = time.time_ns()
    found = [[link.document() for link in inspect_token_chain(one, now_ns)] for one in read_tokens(tokens)]
    document = {"tokens": [{"links": chain, "holds": _holds(chain)} for chain in found]}

    def people(out: Output) -> None:
        for chain in found:
            _draw(out, chain)

    session.show(document, people)
    if not found or not all(map(_holds, found)):
        session.exit(EXIT_FAILED)


def _holds(chain: Iterable[answers.LinkDocument]) -> bool:
    return all(link["holds"] for link in chain)


def _draw(out: Output, chain: Iterable[answers.LinkDocument]) -> None:
    for link in chain:
        space = "   " * link["position"]
        if link["position"]:
            out.line(f"{space[3:]}└─ rests on")
        out.line(f"{space}{link['action']}  {link['issuer']} -> {link['subject']}")
        out.line(f"{space}  may    {', '.join(link['capabilities']) or 'nothing'}")
        if link["topics"]:
            out.line(f"{space}  topics {', '.join(link['topics'])}")
        bounds = [f"until {moment(link['expires_at'])} UTC"]
        bounds += [f"at {link['audience']} only"] if link["audience"] else []
        bounds += [f"{link['depth']} more links"] if link["depth"] else []
        out.line(f"{space}  {', '.join(bounds)}")
        out.line(f"{space}  {'holds' if link['holds'] else 'does NOT hold: ' + '; '.join(link['faults'])}")
