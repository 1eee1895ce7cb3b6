"""Reads notices, and finds the people who get those about the site."""

from django.db.models import Max, Q, QuerySet
from django.utils import timezone

from capabilities.models import Identity, Token
from capabilities.selectors import get_site_context
from capabilities.services import authorize
from capabilities.token.rules.chains import implies
from node.notices.models import Delivery, Notice
from node.notices.rules import NOTICE_KIND_INFO, OPERATOR_CAPABILITY, RECIPIENT_CAPABILITY, Kind

# Owners of waiting work get these kinds, too. Their notices lead to that work, and the operators' to the machine.
OFFLINE_ALARM = Q(kind__in=(Kind.NODE_LOST, Kind.SITE_LOST, Kind.BACK_ONLINE)) & ~Q(
    path__startswith="/deployments/"
)


def list_operators() -> list[Identity]:
    """Return the people with an open account who look after the machines."""
    held = Token.objects.filter(revoked_at=None, expires_at__gt=timezone.now(), owner__user__is_active=True)
    # A check reads and verifies tokens, so only those are checked who can pass.
    likely = {
        did
        for did, paths in held.values_list("subject", "capabilities")
        if any(implies(path, OPERATOR_CAPABILITY) for path in paths)
    }
    people = Identity.objects.filter(did__in=likely.union(get_site_context().roots), user__is_active=True)
    return [person for person in people if authorize(person, OPERATOR_CAPABILITY).allowed]


def list_allowed_notice_kinds(person: Identity) -> list[Kind]:
    """Return the kinds of notices that the person may get now."""
    if person.user_id is None or not authorize(person, RECIPIENT_CAPABILITY).allowed:
        return []
    operates = authorize(person, OPERATOR_CAPABILITY).allowed
    return [kind for kind in Kind if operates or not NOTICE_KIND_INFO[kind].operators]


def list_notices(person: Identity) -> QuerySet[Notice]:
    """Return the person's notices, newest first. A former operator no longer sees those about the site."""
    kinds = list_allowed_notice_kinds(person)
    notices = Notice.objects.filter(to=person, kind__in=kinds)
    is_operator = any(NOTICE_KIND_INFO[kind].operators for kind in kinds)
    return notices if is_operator else notices.exclude(OFFLINE_ALARM)


def list_deliveries(person: Identity) -> QuerySet[Delivery]:
    """Return the deliveries of these notices and the person's tests, newest first."""
    seen = Q(notice=None) | Q(notice__in=list_notices(person))
    return Delivery.objects.filter(seen, channel__owner=person).select_related("channel", "notice")


def list_unread_notices(person: Identity) -> QuerySet[Notice]:
    """Return those of the person's notices that the bell counts."""
    return list_notices(person).filter(read_at=None)


def list_latest_deliveries(person: Identity) -> dict[str, Delivery]:
    """Return the newest delivery of each of the person's channels, by the channel's name."""
    deliveries = list_deliveries(person)
    newest = deliveries.order_by().values("channel").annotate(last=Max("pk")).values("last")
    return {row.channel.name: row for row in deliveries.filter(pk__in=newest)}


def format_notices_group(person_pk: int) -> str:
    """Return the group of live pages that follow a person's notices and deliveries."""
    return f"notices.{person_pk}"
