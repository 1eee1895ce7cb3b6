"""Finds the guest that a lender names: another site or a guest account, also after its agreement has ended."""

from collections.abc import Sequence

from django.db.models import Q

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from node.guests.agreement_selectors import is_former_guest
from node.guests.agreements import build_not_ended_refusal


def require_guest(name_or_did: str) -> Identity:
    """Return the identity of a present or former guest. Raise Refusal unless exactly one has the name."""
    return _require_unique(_require_guests(name_or_did), f"several guests are called {name_or_did}")


def require_former_guest(name_or_did: str) -> Identity:
    """Return the identity of a guest whose agreement has ended. Raise Refusal for any other name."""
    guests = _require_guests(name_or_did)
    former_guests = list(filter(is_former_guest, guests))
    if not former_guests:
        raise build_not_ended_refusal(guests[0])
    return _require_unique(former_guests, f"several former guests are called {name_or_did}")


def _require_guests(name_or_did: str) -> list[Identity]:
    named = Q(did=name_or_did) | Q(name=name_or_did)
    if guests := list(Identity.objects.filter(named, kind__in=Identity.GUEST_KINDS)):
        return guests
    hint = f"{DMS} lending lists the guests that use disk here"
    raise Refusal("not_found", f"no guest is called {name_or_did}", status=404, hint=hint)


def _require_unique(guests: Sequence[Identity], ambiguity: str) -> Identity:
    if len(guests) > 1:
        hint = f"give one of their DIDs: {', '.join(guest.did for guest in guests)}"
        raise Refusal("ambiguous_name", ambiguity, status=409, hint=hint)
    return guests[0]
