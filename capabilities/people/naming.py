"""The one rule for names that people choose: a name means the caller's own, and `owner/name` that of somebody else.

Nobody can take over a name by sharing something, because what others have counts only if the caller has nothing of
that name, and only if it is clear whose is meant. Work that uses a name later stores the owner beside it, and the name
then means nobody else's. Deleting needs the owner's name or an id. Things without an owner, such as sites, only need
`require_unique`.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from django.db.models import Model, Q, QuerySet

from capabilities.models import Identity, Team
from capabilities.people.guest_scope import select_nameable_identities
from capabilities.rules.refusal import Refusal

# Stands for the owner of a row that has none.
NOBODY: Final = "nobody"
TEAM_PREFIX: Final = "team:"
CHOICES_SHOWN_MAX: Final = 5


def filter_by_owned_name[Row: Model](
    rows: QuerySet[Row],
    identity: Identity,
    key: str,
    *,
    what: str,
    name_filter: Callable[[str], Q] = lambda name: Q(name=name),
    stored_owner: str = "",
) -> QuerySet[Row]:
    """Return those of `rows` that `key` means for the identity. They all have one owner; there may be none.

    Raise Refusal `ambiguous` if the rows of several other owners have the name. `what` is the plural for that refusal.
    With a `stored_owner`, from `make_owner_key`, only the rows of that owner count.
    """
    if stored_owner:
        rows = rows.filter(Q(owner=None) if stored_owner == NOBODY else Q(owner__did=stored_owner))
        return rows.filter(name_filter(key)) or rows.filter(name_filter(key.partition("/")[2]))
    own = rows.filter(name_filter(key), owner=identity)
    if own.exists():
        return own
    # A name may have a slash itself. It never hides an owner: anybody could call theirs `alice/reports`.
    owner_name, slash, name = key.partition("/")
    owner_filter = find_owner_filter(owner_name) if slash else None
    matches = (
        rows.filter(name_filter(key))
        if owner_filter is None
        else rows.filter(name_filter(name), owner_filter)
    )
    owners = list(
        matches.order_by("owner_id").values_list("owner_id", flat=True).distinct()[: CHOICES_SHOWN_MAX + 1]
    )
    if len(owners) > 1:
        raise _build_ambiguity_refusal(what, key if owner_filter is None else name, owners)
    return matches


def require_owner_in_name(identity: Identity, key: str, owner: Identity | None, name: str) -> None:
    """Raise Refusal if `key` is the bare name of somebody else's object, which is to be deleted or replaced.

    Otherwise a repeated `delete` would go on to the object of a colleague, once the caller's own is gone.
    """
    if key == name and owner not in (identity, None):
        raise Refusal(
            "owner_needed",
            f"you have nothing called {name}; this one belongs to {owner}",
            status=409,
            hint=f"if you mean theirs, write {format_qualified_name(owner, name)}",
        )


def pick_by_owner[Match](
    by_owner: Mapping[str, Match], identity: Identity, stored_owner: str = ""
) -> list[Match]:
    """Apply the rule of `called` to loaded things of one name. More than one result means that it is ambiguous."""
    owner = stored_owner or make_owner_key(identity)
    if owner in by_owner:
        return [by_owner[owner]]
    return [] if stored_owner else list(by_owner.values())


def require_unique[Match](
    matches: Iterable[Match], name: str, *, what: str, spell: Callable[[Match], str], code: str = "ambiguous"
) -> Match | None:
    """Return the only match of a name, or None. Raise Refusal for several; `spell` says what to type for each."""
    candidates = list(matches)
    if len(candidates) > 1:
        raise _make_refusal(what, name, sorted(map(spell, candidates)), "say which one", code)
    return candidates[0] if candidates else None


def make_owner_key(owner: Identity | Team | None) -> str:
    """Return what to store for an owner. A later account or team of the same name has another key."""
    if isinstance(owner, Team):
        return f"{TEAM_PREFIX}{owner.pk}"
    return NOBODY if owner is None else owner.did


def describe_owner(owner_key: str) -> str:
    """Return the name of a stored owner, for a message."""
    if owner_key.startswith(TEAM_PREFIX):
        return str(Team.objects.filter(pk=owner_key.removeprefix(TEAM_PREFIX)).first() or "a former team")
    return str(Identity.objects.filter(did=owner_key).first() or owner_key)


def find_owner_filter(name: str) -> Q | None:
    """Return the filter for rows of the owner with this name or DID; None if there is no such owner.

    An account comes before a site of the same name, because another site chooses its name itself.
    """
    identities = list(select_nameable_identities().filter(Q(did=name) | Q(name=name)).only("did", "user"))
    chosen = (
        [identity for identity in identities if identity.did == name]
        or [identity for identity in identities if identity.user_id]
        or identities
    )
    if chosen:
        return Q(owner__in=chosen)
    return Q(owner=None) if name == NOBODY else None


def format_qualified_name(owner: Identity | None, name: str) -> str:
    """Return `owner/name`. An owner without an account appears as its DID, which nobody else has."""
    return f"{NOBODY if owner is None else owner.name if owner.user_id else owner.did}/{name}"


def format_name_for_viewer(viewer: Identity, owner: Identity, name: str) -> str:
    """Return `name` for the viewer's own, and `owner/name` for that of somebody else."""
    return name if owner == viewer else format_qualified_name(owner, name)


def _build_ambiguity_refusal(what: str, name: str, owners: Sequence[int | None]) -> Refusal:
    identities = Identity.objects.in_bulk([key for key in owners if key])
    choices = sorted(format_qualified_name(identities[key] if key else None, name) for key in owners)
    return _make_refusal(what, name, choices, "give the owner too", "ambiguous")


def _make_refusal(what: str, name: str, choices: list[str], advice: str, code: str) -> Refusal:
    choices_text = ", ".join(choices[:CHOICES_SHOWN_MAX]) + (
        ", ..." if len(choices) > CHOICES_SHOWN_MAX else ""
    )
    return Refusal(
        code,
        f"several {what} are called {name}: {choices_text}",
        status=409,
        hint=f"{advice}, as in {choices[0]}",
        choices=choices[:CHOICES_SHOWN_MAX],
    )
