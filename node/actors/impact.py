"""Warns the caller when a command removes something that paused, scheduled or queued work needs.

`deployments.needs` records which requirements are met before the command, and checks them again afterwards. If the
caller wants to confirm first, the command runs in a transaction that is rolled back when there are warnings.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from typing import Final

from django.db import transaction

from capabilities import selectors
from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from node.actors.rules.headers import AFFECTS_WORK, CONFIRM_HEADER, DELETES_FIELD, FIELD

logger = logging.getLogger(__name__)
UNKNOWN: Final = "the site could not check which work needs this; its log has the cause"
# Returns a warning for each piece of work with a requirement that is no longer met.
Recheck = Callable[[], list[str]]


@dataclass(frozen=True, slots=True)
class ImpactWatch:
    """The check of one behavior. `begin` returns None if no work needs anything that the behavior can take.

    A behavior that `can_roll_back` writes only rows before its commit, and waits for no other machine.
    `begin_data_watch` checks only the needs whose loss is a loss of data.
    """

    begin: Callable[[Identity], Recheck | None]
    can_roll_back: bool = True
    begin_data_watch: Callable[[Identity], Recheck | None] = lambda caller: None


# By the paths of behaviors. `deployments` fills it when Django starts.
WATCHES: Final[dict[str, ImpactWatch]] = {}


@dataclass(slots=True)
class Impact:
    """Collects the warnings of a request. With `ask_first`, a command that has any is refused instead."""

    ask_first: bool = False
    warnings: list[str] = field(default_factory=list)


@contextmanager
def watch_impact(path: str, caller: Identity, impact: Impact | None) -> Iterator[None]:
    """Add to `impact` the warnings caused by the enclosed block, which performs the behavior `path`."""
    watch = WATCHES.get(path)
    if impact is None or watch is None or (recheck := _start_watch(watch.begin, caller)) is None:
        yield
        return
    needs_confirmation = impact.ask_first and watch.can_roll_back
    recheck_data = _start_watch(watch.begin_data_watch, caller) if needs_confirmation else None
    with transaction.atomic() if needs_confirmation else nullcontext():
        yield
        warnings = _collect_warnings(recheck)
        if warnings and needs_confirmation:
            deletes = bool(recheck_data and _collect_warnings(recheck_data))
            # Tokens are cached by their ids, which SQLite gives to other tokens after a rollback.
            selectors.clear_context_cache()
            raise build_impact_refusal(warnings, deletes=deletes)
    impact.warnings += warnings


def build_impact_refusal(warnings: list[str], *, deletes: bool) -> Refusal:
    """Return the answer to a caller who wants to be asked first."""
    hint = f"to go on, send the request without the header {CONFIRM_HEADER}"
    refusal = Refusal(AFFECTS_WORK, "; ".join(warnings), status=409, hint=hint)
    refusal.members |= {FIELD: warnings, DELETES_FIELD: deletes}
    return refusal


def _start_watch(begin: Callable[[Identity], Recheck | None], caller: Identity) -> Recheck | None:
    try:
        return begin(caller)
    except Exception:  # a user's broken deployment must not prevent revoking their rights
        logger.exception("listing the needs of waiting work")
        return lambda: [UNKNOWN]


def _collect_warnings(recheck: Recheck) -> list[str]:
    try:
        return recheck()
    except Exception:  # the command has succeeded, and must not look as if it had failed
        logger.exception("checking the needs of waiting work")
        return [UNKNOWN]
