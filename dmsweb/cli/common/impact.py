"""Shows which work a command affects. A person at a terminal is asked first; a script gets the warning and goes on."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, TypeVar

from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.options import confirm
from node.actors.rules.impact import AFFECTS_WORK, FIELD

if TYPE_CHECKING:
    from dmsweb.cli.common.session import Session

Result = TypeVar("Result")


def can_prompt(session: Session) -> bool:
    """Say whether somebody would see a question, and wants it."""
    return not (session.yes or session.json) and sys.stderr.isatty() and sys.stdin.isatty()


def show_warnings(session: Session, warnings: Sequence[str]) -> None:
    """Print warnings to stderr."""
    for warning in warnings:
        session.output.log(f"warning: {warning}")


def confirm_warnings(session: Session, warnings: Sequence[str]) -> None:
    """Print warnings about a command that has not run yet. Raise Refusal if a person then declines it."""
    show_warnings(session, warnings)
    if warnings and can_prompt(session):
        confirm("Continue?", code=AFFECTS_WORK)


def run_confirmed(session: Session, attempt: Callable[[bool], tuple[Result, Sequence[str]]]) -> Result:
    """Run a command. `attempt` gets whether to ask first, and returns the result with the warnings."""
    accepted: list[str] = []
    try:
        result, warnings = attempt(can_prompt(session))
    except Refusal as refusal:
        if refusal.code != AFFECTS_WORK:
            raise
        accepted = refusal.to_problem()[FIELD]
        confirm_warnings(session, accepted)
        result, warnings = attempt(False)
    show_warnings(session, [warning for warning in warnings if warning not in accepted])
    return result


def change_confirmed(
    session: Session, path: str, change: Callable[[], Result], *, ask: bool = True
) -> Result:
    """Like `run_confirmed`, for a command that writes to the database itself what the behavior `path` would."""
    from capabilities.selectors import get_site_identity
    from node.actors.impact import Impact, watch_impact

    def attempt(ask_first: bool) -> tuple[Result, list[str]]:
        impact = Impact(ask_first and ask)
        with watch_impact(path, get_site_identity(), impact):
            result = change()
        return result, impact.warnings

    return run_confirmed(session, attempt)
