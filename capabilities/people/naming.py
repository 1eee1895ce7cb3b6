"""The one rule for names that people choose: a name means the caller's own, and `owner/name` that of somebody else.

Nobody can take over a name by sharing something, because what others have counts only if the caller has nothing of
that name, and only if it is clear whose is meant.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, TypeVar

from django.db.models import Model, Q, QuerySet

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal

Row = TypeVar("Row", bound=Model)
# Stands for the owner of a row that has none.
NOBODY: Final = "nobody"
SHOWN: Final = 5


def called(
    rows: QuerySet[Row],
    identity: Identity,
    key: str,
    *,
    what: str,
    named: Callable[[str], Q] = lambda name: Q(name=name),
) -> QuerySet[Row]:
    """Return those of `rows` that `key` means for the identity. They all have one owner; there may be none.

    Raise Refusal `ambiguous` if the rows of several other owners have the name. `what` is the plural for that refusal.
    """
    own = rows.filter(named(key), owner=identity)
    if own.exists():
        return own
    # A name may have a slash itself. It never hides an owner: anybody could call theirs `alice/reports`.
    before, slash, name = key.partition("/")
    whose = owner_called(before) if slash else None
    found = rows.filter(named(key)) if whose is None else rows.filter(named(name), whose)
    owners = list(found.order_by("owner_id").values_list("owner_id", flat=True).distinct()[: SHOWN + 1])
    if len(owners) > 1:
        raise _ambiguous(what, key if whose is None else name, owners)
    return found


def owner_called(name: str) -> Q | None:
    """Return the filter for rows of the owner with this name or DID; None if there is no such owner.

    An account comes before a site of the same name, because another site chooses its name itself.
    """
    known = list(Identity.objects.filter(Q(did=name) | Q(name=name)).only("did", "user"))
    chosen = [one for one in known if one.did == name] or [one for one in known if one.user_id] or known
    if chosen:
        return Q(owner__in=chosen)
    return Q(owner=None) if name == NOBODY else None


def full_name(owner: Identity | None, name: str) -> str:
    """Return `owner/name`. An owner without an account appears as its DID, which nobody else has."""
    return f"{NOBODY if owner is None else owner.name if owner.user_id else owner.did}/{name}"


def _ambiguous(what: str, name: str, owners: Sequence[int | None]) -> Refusal:
    known = Identity.objects.in_bulk([key for key in owners if key])
    choices = sorted(full_name(known[key] if key else None, name) for key in owners[:SHOWN])
    listed = ", ".join(choices) + (", ..." if len(owners) > SHOWN else "")
    return Refusal(
        "ambiguous",
        f"several {what} are called {name}: {listed}",
        status=409,
        hint=f"give the owner too, as in {choices[0]}",
        choices=choices,
    )
