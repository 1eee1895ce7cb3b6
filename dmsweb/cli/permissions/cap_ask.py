"""`cap check` and `cap inspect`: whether a DID may invoke a behavior and why, and what a token says."""

import time
from collections.abc import Iterable
from typing import cast

import click

from dmsweb.cli.common.output import EXIT_FAILED, EXIT_UNKNOWN, Output, format_timestamp
from dmsweb.cli.common.session import Session, cli_command
from dmsweb.cli.permissions.cap import NODE, cap, context_option, read_tokens, resolve_subject_did
from dmsweb.client import answers
lazy from capabilities.token.rules.inspection import inspect_token_chain
lazy from node.permissions.check_behaviors import evaluate_capability_check


@cli_command(
    "check",
    help="Check whether somebody may invoke a behavior, and show the chain of tokens or what is missing.",
    group=cap,
)
@context_option
@click.option("--who", required=True, metavar="NAME|DID", help="A DID, an account, a machine or a site.")
@click.option("--can", required=True, metavar="PATH", help="Capability path, such as that of a behavior.")
@click.option("--on", default="", metavar="NODE", help="Name or DID of the node; default: this site's.")
def check(session: Session, context: str, who: str, can: str, on: str) -> None:
    """Exit with code 1 if the call is not allowed, and with 4 if only the other node knows and did not answer."""
    who = resolve_subject_did(session, who, grants=False)
    on = on and resolve_subject_did(session, on, grants=False)
    response = cast(
        "answers.CapCheckResponse",
        evaluate_capability_check(who, can, on, "" if context == NODE else context).wire(),
    )
    session.show(response, lambda out: _print_check_result(out, response))
    if not response["Allowed"]:
        session.exit(EXIT_FAILED if response["Known"] else EXIT_UNKNOWN)


def _print_check_result(out: Output, response: answers.CapCheckResponse) -> None:
    word = "yes" if response["Allowed"] else "no" if response["Known"] else "unknown"
    out.print_line(f"{word}: {response['Why']}")
    _print_chain(out, response["Chain"])
    if response["Missing"]:
        out.print_line(f"missing: {response['Missing']}")
    for command in response["Commands"]:
        out.print_line(f"  {command}")


@cli_command("inspect", help="Show a token and its chain, and whether each link is valid.", group=cap)
@click.argument("tokens", metavar="TOKEN|FILE|-")
def inspect(session: Session, tokens: str) -> None:
    """Draw each chain. Exit with code 1 if a link is not valid. This verb needs no site."""
    now_ns = time.time_ns()
    chains = [
        [link.document() for link in inspect_token_chain(token, now_ns)] for token in read_tokens(tokens)
    ]
    document = {"tokens": [{"links": chain, "holds": _is_chain_valid(chain)} for chain in chains]}

    def render(out: Output) -> None:
        for chain in chains:
            _print_chain(out, chain)

    session.show(document, render)
    if not chains or not all(map(_is_chain_valid, chains)):
        session.exit(EXIT_FAILED)


def _is_chain_valid(chain: Iterable[answers.LinkDocument]) -> bool:
    return all(link["holds"] for link in chain)


def _print_chain(out: Output, chain: Iterable[answers.LinkDocument]) -> None:
    for link in chain:
        space = "   " * link["position"]
        if link["position"]:
            out.print_line(f"{space[3:]}└─ rests on")
        out.print_line(f"{space}{link['action']}  {link['issuer']} -> {link['subject']}")
        out.print_line(f"{space}  may    {', '.join(link['capabilities']) or 'nothing'}")
        if link["topics"]:
            out.print_line(f"{space}  topics {', '.join(link['topics'])}")
        bounds = [f"until {format_timestamp(link['expires_at'])} UTC"]
        bounds += [f"at {link['audience']} only"] if link["audience"] else []
        bounds += [f"{link['depth']} more links"] if link["depth"] else []
        out.print_line(f"{space}  {', '.join(bounds)}")
        out.print_line(
            f"{space}  {'holds' if link['holds'] else 'does NOT hold: ' + '; '.join(link['faults'])}"
        )
