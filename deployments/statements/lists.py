"""Several names or reasons in one sentence."""

from collections.abc import Sequence
from typing import Final

from capabilities.rules.statements import Statement, statement

NAMES_SHOWN_MAX: Final = 30


def format_names(names: Sequence[str]) -> str:
    """Return names for a sentence. A deployment may have thousands of replicas, so a long list is cut."""
    shown, rest = names[:NAMES_SHOWN_MAX], names[NAMES_SHOWN_MAX:]
    return ", ".join(shown) + (f" and {len(rest)} more" if rest else "")


@statement("several_reasons")
class SeveralReasons(Statement):
    """Reasons that hold at the same time. Make it with `combine_reasons`."""

    reasons: tuple[Statement, ...]

    def describe(self) -> str:
        return "; ".join(map(str, self.reasons))


def split_reasons(reason: Statement | None) -> tuple[Statement, ...]:
    """Return the single reasons of which one consists."""
    if isinstance(reason, SeveralReasons):
        return reason.reasons
    return (reason,) if reason else ()


def combine_reasons(first: Statement, *others: Statement | None) -> Statement:
    """Return one statement that has each of these reasons once."""
    reasons = tuple(dict.fromkeys(single for reason in (first, *others) for single in split_reasons(reason)))
    return reasons[0] if len(reasons) == 1 else SeveralReasons(reasons)
