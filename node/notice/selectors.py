"""Reads notices, and finds the people who get those about the site."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from django.db.models import Count, Q, QuerySet, Subquery
from django.utils import timezone

from capabilities.models import Identity, Token
from capabilities.selectors import site_context
from capabilities.services import authorize
from capabilities.token.rules.chains import implies
from node.notice.models import Delivery, Notice
from node.notice.rules.kinds import ABOUT, LISTENS, OPERATES, Kind

BELL_ROWS: Final = 6


def operators() -> list[Identity]:
    """Return the people with an open account who look after the machines."""
    held = Token.objects.filter(revoked_at=None, expires_at__gt=timezone.now(), owner__user__is_active=True)
    # A check reads and verifies tokens, so only those are checked who can pass.
    likely = {
        did
        for did, paths in held.values_list("subject", "capabilities")
        if any(implies(one, OPERATES) for one in paths)
    }
    people = Identity.objects.filter(did__in=likely.union(site_context().roots), user__is_active=True)
    return [one for one in people if authorize(one, OPERATES).allowed]


def kinds_for(person: Identity) -> list[Kind]:
    """Return the kinds of notices that the person may get now."""
    if person.user_id is None or not authorize(person, LISTENS).allowed:
        return []
    operates = authorize(person, OPERATES).allowed
    return [kind for kind in Kind if operates or not ABOUT[kind].operators]


def notices_of(person: Identity) -> QuerySet[Notice]:
    """Return the person's notices, newest first. A former operator no longer sees those about the site."""
    return Notice.objects.filter(to=person, kind__in=kinds_for(person))


def deliveries_of(person: Identity) -> QuerySet[Delivery]:
    """Return the deliveries of these notices and the person's tests, newest first."""
    seen = Q(notice=None) | Q(notice__kind__in=kinds_for(person))
    return Delivery.objects.filter(seen, channel__owner=person).select_related("channel", "notice")


@dataclass(frozen=True, slots=True)
class Bell:
    """The newest notices of a person, and the number of all unread ones."""

    notices: list[Notice]
    unread: int


def bell_of(person: Identity) -> Bell:
    """Return the content of the bell. Every page shows it, so it takes one query."""
    mine = notices_of(person)
    unread = mine.filter(read_at=None).order_by().values("to").annotate(count=Count("pk")).values("count")
    rows = list(mine.annotate(unread=Subquery(unread))[:BELL_ROWS])
    return Bell(list(rows), (rows[0].unread or 0) if rows else 0)


def live_group(person_pk: int) -> str:
    """Return the group of live pages that follow a person's notices and deliveries."""
    return f"notices.{person_pk}"
