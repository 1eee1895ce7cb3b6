"""Notices for operators. Each function compares a state with what was told, so it may run at any time."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict, dataclass
from datetime import datetime, timedelta
from typing import Final

from capabilities.config.numbers import NUMBERS
from capabilities.models import Anchor
from capabilities.rules.product import DMS
from capabilities.rules.times import ns_to_datetime
from capabilities.selectors import CONTEXT, get_site_context
from capabilities.token.rules.chains import subsumes
from capabilities.token.services import is_expiring_soon, list_expiring_grants
from node.alarm import rules
from node.firewall.rules.standing import State
from node.firewall.selectors import standings
from node.machine.rules.hardware import Usage
from node.machine.rules.quantities import show_bytes
from node.models import Node, Peer
from node.notice.rules.kinds import Kind
from node.notice.services import mended, mended_except, notify_operators, notify_uninformed_operators
from node.pages.rules.formats import span
from node.peers.selectors.agreements import agreements
from node.peers.selectors.names import identity_name
from node.workers.selectors import find_silence_start, late_s

# A site that restarts misses one hello, or two.
HELLOS_MISSED: Final = 3
# After a crash of the host node, all nodes count as lost until they have reported again.
RETURN_TIME: Final = timedelta(seconds=30)
GRANTS_PAGE: Final = "/capabilities/"


@dataclass(frozen=True, slots=True)
class Alarm:
    """A trouble that lasts, in the members of its notice."""

    key: str
    title: str
    text: str
    path: str


def _follow(kind: Kind, alarms: Iterable[Alarm], *, unmended: Iterable[str] = ()) -> None:
    """Tell of the alarms of a kind that are new. All others are mended, but for the keys in `unmended`."""
    keys = set(unmended)
    for alarm in alarms:
        send = notify_uninformed_operators if kind in (Kind.NODE_LOST, Kind.SITE_LOST) else notify_operators
        send(kind, **asdict(alarm))
        keys.add(alarm.key)
    mended_except(kind, keys=keys)


def nodes_tell(now: datetime, *, awaited: Iterable[str] = ()) -> None:
    """Tell of this site's nodes that stay lost. The notices about the `awaited` ones last, too."""
    lost = Node.objects.filter(lost_at__lt=now - RETURN_TIME).values_list("pk", "name", "last_seen_at")
    alarms = (
        Alarm(
            str(key), f"The node {name} is lost", f"Its worker last reported {_at(seen)}.", f"/nodes/{key}/"
        )
        for key, name, seen in lost
    )
    _follow(Kind.NODE_LOST, alarms, unmended=awaited)


def sites_tell(now: datetime, *, with_lost_work: Iterable[str], awaited: Iterable[str] = ()) -> None:
    """Tell of silent sites with which this one has an agreement, and of those that had work of this one.

    Other members of a network come and go, and nobody here can bring them back.
    """
    peers = Peer.objects.filter(blocked_at=None).defer("record", "addresses")
    since = now - timedelta(seconds=HELLOS_MISSED * NUMBERS.peer_hello_s)
    away = [one for one in peers if one.state == "unreachable"]
    agreed, working = (agreements(), set(with_lost_work)) if away else ({}, set())
    alarms = (
        Alarm(
            one.did,
            f"The site {one} is lost",
            f"It last answered {_at(one.last_seen_at)}.",
            f"/peers/{one.pk}/",
        )
        for one in away
        if one.did in working
        or (one.did in agreed and find_silence_start(one.last_seen_at or one.since) < since)
    )
    _follow(Kind.SITE_LOST, alarms, unmended=(*awaited, *(one.did for one in away)))


def delay_tell() -> None:
    """Tell that periodic work waits for long. The notice ends only when the site is in time, not at the threshold."""
    late = late_s()
    text = (
        "Schedules, notices and hooks wait, and nothing is lost. The machine may be busy: offer less of it."
    )
    alarm = Alarm("late", f"This site is {span(late)} late", text, "/")
    unmended = [alarm.key] if late >= NUMBERS.late_shown_s / 2 else []
    _follow(Kind.SITE_LATE, [alarm] if late >= 2 * NUMBERS.late_shown_s else [], unmended=unmended)


def firewalls_tell() -> None:
    """Tell of the nodes whose firewall fails, unless their owner has accepted that."""
    alarms = (
        Alarm(
            str(node.pk),
            f"The firewall of {node.name} is down",
            f"Its proof has failed, so {standing.effect}. {DMS} doctor on the node says why.",
            f"/nodes/{node.pk}/",
        )
        for node, standing in standings()
        if standing.state is State.FAILS and not standing.accepted
    )
    _follow(Kind.FIREWALL_DOWN, alarms)


def disk_tell(node: Node, usage: Usage) -> None:
    """Tell that the disk of a node's work is nearly full."""
    percent = rules.disk_percent(usage.disk_used_bytes, usage.disk_free_bytes)
    if percent >= rules.DISK_FULL_PERCENT:
        notify_operators(
            Kind.DISK_FULL,
            key=str(node.pk),
            title=f"The disk of {node.name} is {percent} % full",
            text=f"{show_bytes(usage.disk_free_bytes)} are free. Volumes and images may be deleted to make room.",
            path=f"/nodes/{node.pk}/",
        )
    elif percent < rules.DISK_MENDED_PERCENT:
        mended(Kind.DISK_FULL, key=str(node.pk))


def certificate_tell(subject: str, validity: rules.Validity, remedy: str, now: datetime) -> None:
    """Tell that the certificate of `subject` ends soon, or has ended."""
    if validity.ends_soon(now):
        ends = "ends" if now < validity.ends_at else "has ended"
        notify_operators(
            Kind.EXPIRING,
            key=f"certificate:{subject}:{validity.ends_at.timestamp()}",
            title=f"The certificate of {subject} {ends} {_at(validity.ends_at)}",
            text=remedy,
            path="/settings/",
        )


def grants_tell(now: datetime) -> None:
    """Tell of the grants that end soon: those that were issued here, and those that this site holds."""
    for row in list_expiring_grants(now):
        title = f"A grant to {row.owner} ends {_at(row.expires_at)}"
        text = f"Renew it on the page, or with {DMS} cap renew {row.pk}."
        notify_operators(Kind.EXPIRING, key=f"grant:{row.pk}", title=title, text=text, path=GRANTS_PAGE)
    context = get_site_context()
    held = [one for one in context.anchors.provide if one.action == "delegate" and one.issuer != context.did]
    anchors = Anchor.objects.filter(context=CONTEXT, kind=Anchor.Kind.PROVIDE)
    got_at = dict(anchors.values_list("key", "created_at"))
    for token in held:
        ends_at = ns_to_datetime(token.expires_ns)
        if not is_expiring_soon(got_at.get(token.key, now), ends_at, now):
            continue
        if not any(other.expires_ns > token.expires_ns and subsumes(other, token) for other in held):
            issuer = identity_name(token.issuer)
            notify_operators(
                Kind.EXPIRING,
                key=f"held:{token.issuer}:{ends_at:%F}",
                title=f"The grant of {issuer} to this site ends {_at(ends_at)}",
                text=f"Ask {issuer} to renew it. Without it, this site can no longer send work there.",
                path=GRANTS_PAGE,
            )


def _at(moment: datetime | None) -> str:
    return f"on {moment:%Y-%m-%d at %H:%M} UTC" if moment else "at an unknown time"
