"""Shows which work a command affects, after asking a person at a terminal, and which access remains.

A script gets the warning and goes on, unless data would be lost: that takes --yes.
"""

import sys
from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING

import click

from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.output import Output
from dmsweb.client import answers
from node.actors.rules.headers import AFFECTS_WORK, DELETES_DATA, DELETES_FIELD, FIELD
lazy from capabilities.selectors import get_site_identity
lazy from node.actors.impact import Impact, watch_impact

if TYPE_CHECKING:
    from dmsweb.cli.common.session import Session


PATHS_SHOWN = 5


def is_at_terminal() -> bool:
    """Say whether somebody could answer a question."""
    return sys.stdin.isatty() and sys.stderr.isatty()


def can_prompt(session: Session) -> bool:
    """Say whether somebody would see a question, and wants it."""
    return not (session.yes or session.json) and is_at_terminal()


def show_warnings(session: Session, warnings: Sequence[str]) -> None:
    """Print warnings to stderr."""
    for warning in warnings:
        session.output.log(f"warning: {warning}")


def confirm(session: Session, question: str, *, code: str) -> None:
    """Ask a person at a terminal whether to go on, and raise Refusal if not. A script goes on."""
    if can_prompt(session) and not click.confirm(question, err=True):
        raise Refusal(code, "nothing is changed", hint="--yes goes on without the question")


def confirm_data_loss(session: Session, loss: str) -> None:
    """Raise Refusal unless --yes or a person at a terminal accepts the loss. Every command that deletes asks here."""
    if session.yes:
        return
    if not can_prompt(session):
        raise Refusal(
            DELETES_DATA, f"nothing is changed: {loss}", status=409, hint="--yes goes on all the same"
        )
    confirm(session, f"{loss}\nContinue?", code=DELETES_DATA)


def confirm_warnings(session: Session, warnings: Sequence[str], *, deletes: bool = False) -> None:
    """Print warnings about a command that has not run yet. Raise Refusal if it may not go on."""
    if warnings and deletes and not session.yes:
        confirm_data_loss(session, "; ".join(warnings))
    elif warnings:
        show_warnings(session, warnings)
        confirm(session, "Continue?", code=AFFECTS_WORK)


def run_confirmed[Result](
    session: Session, attempt: Callable[[bool], tuple[Result, Sequence[str]]]
) -> Result:
    """Run a command. `attempt` gets whether to ask first, and returns the result with the warnings."""
    accepted: list[str] = []
    try:
        result, warnings = attempt(not session.yes)
    except Refusal as refusal:
        if refusal.code != AFFECTS_WORK:
            raise
        problem = refusal.to_problem()
        accepted = problem[FIELD]
        confirm_warnings(session, accepted, deletes=problem.get(DELETES_FIELD, False))
        result, warnings = attempt(False)
    show_warnings(session, [warning for warning in warnings if warning not in accepted])
    return result


def change_confirmed[Result](
    session: Session, path: str, change: Callable[[], Result], *, ask: bool = True
) -> Result:
    """Like `run_confirmed`, for a command that writes to the database itself what the behavior `path` would."""

    def attempt(ask_first: bool) -> tuple[Result, list[str]]:
        impact = Impact(ask_first and ask)
        with watch_impact(path, get_site_identity(), impact):
            result = change()
        return result, impact.warnings

    return run_confirmed(session, attempt)


def describe_remaining_access(routes: Iterable[answers.PermissionsWay]) -> list[str]:
    """Return for each way who gets in, for what, and the command that closes it."""
    lines = []
    for route in routes:
        paths = route["Capabilities"]
        lines.append(f"still open: {route['Through']}")
        if paths:
            more = f" and {len(paths) - PATHS_SHOWN} more" if len(paths) > PATHS_SHOWN else ""
            lines.append(f"  for:      {' '.join(paths[:PATHS_SHOWN])}{more}")
        lines += [f"  to close: {route['Command']}", f"            {route['Effect']}"]
    return lines


def print_remaining_access(out: Output, summary: str, routes: Iterable[answers.PermissionsWay]) -> None:
    """Print what was done, and then the ways that stay open."""
    for line in (summary, *describe_remaining_access(routes)):
        out.print_line(line)
