"""Keeps the look-ups of names from telling a guest account whom and what else this site knows.

Lists are safe, because they get their rows from `visible_to`. But a name that a person types is resolved far from the
request, among all people, sites and machines, and the refusal often suggests the known ones. Such look-ups ask here
whether a guest has typed the name.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from django.db.models import Q, QuerySet

from capabilities.models import Identity

_guest_id: ContextVar[int | None] = ContextVar("guest_id", default=None)


@contextmanager
def limit_lookups_for(caller: Identity) -> Iterator[None]:
    """Resolve the names inside the block as `caller` may know them."""
    # Under ASGI, a request enters and leaves the block in different copies of its context, which `reset` refuses.
    previous = _guest_id.get()
    _guest_id.set(caller.pk if caller.is_guest_account else None)
    try:
        yield
    finally:
        _guest_id.set(previous)


def is_guest_asking() -> bool:
    """Say whether the current request is that of a guest account."""
    return _guest_id.get() is not None


def select_nameable_identities() -> QuerySet[Identity]:
    """Return the identities that the caller can name. A guest knows only itself and the site's machines."""
    if (guest_id := _guest_id.get()) is None:
        return Identity.objects.all()
    return Identity.objects.filter(Q(pk=guest_id) | Q(kind=Identity.Kind.NODE))
