"""Reads notices, and finds the people who get those about the site."""

from __future__ import annotations

from django.db.models import Max, Q, QuerySet
from django.utils import timezone

from capabilities.models import Identity, Token
from capabilities.selectors import get_site_context
from capabilities.services import authorize
from capabilities.token.rules.chains import implies
from node.notice.models import Delivery, Notice
from node.notice.rules.kinds import ABOUT, LISTENS, OPERATES, Kind


def operators() -> list[Identity]:
    """Return the people with an open account who look after the machines."""
    held = Token.objects.filter(revoked_at=None, expires_at__gt=timezone.now(), owner__user__is_active=True)
    # A check reads and verifies tokens, so only those are checked who can pass.
    likely = {
        did
        for did, paths in held.values_list("subject", "capabilities")
        if any(implies(one, OPERATES) for one in paths)
    }
    people = Identity.objects.filter(did__in=likely.union(get_site_context().roots), user__is_active=True)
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


def unread_of(person: Identity) -> QuerySet[Notice]:
    """Return those of the person's notices that the bell counts."""
    return notices_of(person).filter(read_at=None)


def last_deliveries(person: Identity) -> dict[str, Delivery]:
    """Return the newest delivery of each of the person's channels, by the channel's name."""
    mine = deliveries_of(person)
    newest = mine.order_by().values("channel").annotate(last=Max("pk")).values("last")
    return {row.channel.name: row for row in mine.filter(pk__in=newest)}


def live_group(person_pk: int) -> str:
    """Return the group of live pages that follow a person's notices and deliveries."""
    return f"notices.{person_pk}"
