"""Notices for operators. Each function compares a state with what was told, so it may run at any time."""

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
from node.firewall.rules.standing import State
from node.firewall.selectors import list_firewall_statuses
from node.machines.rules.hardware import MachineUsage
from node.machines.rules.quantities import format_byte_size
from node.models import Node, Peer
from node.notices import rules
from node.notices.rules import Kind
from node.notices.services import (
    mark_cause_resolved,
    mark_causes_resolved_except,
    notify_operators,
    notify_person,
    notify_uninformed_operators,
)
from node.pages.rules.formats import format_time_span
from node.peers.selectors.agreements import load_peer_agreements
from node.peers.selectors.names import derive_peer_identity_name
from node.selectors import get_own_site_name
from node.workers.selectors import find_silence_start, measure_periodic_delay_s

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


def _sync_alarms(kind: Kind, alarms: Iterable[Alarm], *, unresolved: Iterable[str] = ()) -> None:
    """Tell of the alarms of a kind that are new. All others are mended, but for the keys in `unresolved`."""
    keys = set(unresolved)
    for alarm in alarms:
        send = notify_uninformed_operators if kind in (Kind.NODE_LOST, Kind.SITE_LOST) else notify_operators
        send(kind, **asdict(alarm))
        keys.add(alarm.key)
    mark_causes_resolved_except(kind, keys=keys)


def notify_lost_nodes(now: datetime, *, awaited: Iterable[str] = ()) -> None:
    """Tell of this site's nodes that stay lost. The notices about the `awaited` ones last, too."""
    lost = Node.objects.filter(lost_at__lt=now - RETURN_TIME).values_list("pk", "name", "last_seen_at")
    alarms = (
        Alarm(
            str(key),
            f"The node {name} is lost",
            f"Its worker last reported {_format_time(seen)}.",
            f"/nodes/{key}/",
        )
        for key, name, seen in lost
    )
    _sync_alarms(Kind.NODE_LOST, alarms, unresolved=awaited)


def notify_lost_sites(now: datetime, *, with_lost_work: Iterable[str], awaited: Iterable[str] = ()) -> None:
    """Tell of silent sites with which this one has an agreement, and of those that had work of this one.

    Other members of a network come and go, and nobody here can bring them back.
    """
    peers = Peer.objects.filter(blocked_at=None, agreement_ended_at=None).defer("record", "addresses")
    since = now - timedelta(seconds=HELLOS_MISSED * NUMBERS.peer_hello_s)
    unreachable = [peer for peer in peers if peer.state == "unreachable"]
    agreed, working = (load_peer_agreements(), set(with_lost_work)) if unreachable else ({}, set())
    alarms = (
        Alarm(
            peer.did,
            f"The site {peer} is lost",
            f"It last answered {_format_time(peer.last_seen_at)}.",
            f"/peers/{peer.pk}/",
        )
        for peer in unreachable
        if peer.did in working
        or (peer.did in agreed and find_silence_start(peer.last_seen_at or peer.since) < since)
    )
    _sync_alarms(Kind.SITE_LOST, alarms, unresolved=(*awaited, *(peer.did for peer in unreachable)))


def notify_if_site_late() -> None:
    """Tell that periodic work waits for long. The notice ends only when the site is in time, not at the threshold."""
    late = measure_periodic_delay_s()
    text = (
        "Schedules, notices and hooks wait, and nothing is lost. The machine may be busy: offer less of it."
    )
    alarm = Alarm("late", f"This site is {format_time_span(late)} late", text, "/")
    unresolved = [alarm.key] if late >= NUMBERS.late_shown_s / 2 else []
    _sync_alarms(Kind.SITE_LATE, [alarm] if late >= 2 * NUMBERS.late_shown_s else [], unresolved=unresolved)


def notify_failed_firewalls() -> None:
    """Tell of the nodes whose firewall fails, unless their owner has accepted that."""
    alarms = (
        Alarm(
            str(node.pk),
            f"The firewall of {node.name} is down",
            f"Its test has failed, so {status.effect}. {DMS} doctor on the machine says why.",
            f"/nodes/{node.pk}/",
        )
        for node, status in list_firewall_statuses()
        if status.state is State.FAILS and not status.accepted
    )
    _sync_alarms(Kind.FIREWALL_DOWN, alarms)


def notify_if_disk_full(node: Node, usage: MachineUsage) -> None:
    """Tell that the disk of a node's work is nearly full."""
    percent = rules.compute_disk_used_percent(usage.disk_used_bytes, usage.disk_free_bytes)
    if percent >= rules.DISK_FULL_PERCENT:
        notify_operators(
            Kind.DISK_FULL,
            key=str(node.pk),
            title=f"The disk of {node.name} is {percent} % full",
            text=f"{format_byte_size(usage.disk_free_bytes)} are free. "
            "Volumes and images may be deleted to free space.",
            path=f"/nodes/{node.pk}/",
        )
    elif percent < rules.DISK_RESOLVED_PERCENT:
        mark_cause_resolved(Kind.DISK_FULL, key=str(node.pk))


def notify_if_certificate_expiring(
    subject: str, validity: rules.CertificateValidity, remedy: str, now: datetime
) -> None:
    """Tell that the certificate of `subject` ends soon, or has ended."""
    if validity.expires_soon(now):
        ends = "ends" if now < validity.ends_at else "has ended"
        notify_operators(
            Kind.EXPIRING,
            key=f"certificate:{subject}:{validity.ends_at.timestamp()}",
            title=f"The certificate of {subject} {ends} {_format_time(validity.ends_at)}",
            text=remedy,
            path="/settings/",
        )


def notify_expiring_grants(now: datetime) -> None:
    """Tell of the grants that end soon: those that were issued here, and those that this site holds."""
    for row in list_expiring_grants(now):
        title = f"A grant to {row.owner} ends {_format_time(row.expires_at)}"
        text = f"Renew it on the page, or with {DMS} people cap renew {row.pk}."
        notify_operators(Kind.EXPIRING, key=f"grant:{row.pk}", title=title, text=text, path=GRANTS_PAGE)
        if row.owner.is_guest_account:
            notify_person(
                row.owner,
                Kind.NEARLY_USED,
                key=f"grant:{row.pk}",
                title=f"Your agreement with {get_own_site_name()} ends {_format_time(row.expires_at)}",
                text="Your work then stops. Ask the owner of the machines to extend it.",
            )
    context = get_site_context()
    held = [
        anchor
        for anchor in context.anchors.provide
        if anchor.action == "delegate" and anchor.issuer != context.did
    ]
    anchors = Anchor.objects.filter(context=CONTEXT, kind=Anchor.Kind.PROVIDE)
    received_at = dict(anchors.values_list("key", "created_at"))
    for token in held:
        ends_at = ns_to_datetime(token.expires_ns)
        if not is_expiring_soon(received_at.get(token.key, now), ends_at, now):
            continue
        if not any(other.expires_ns > token.expires_ns and subsumes(other, token) for other in held):
            issuer = derive_peer_identity_name(token.issuer)
            notify_operators(
                Kind.EXPIRING,
                key=f"held:{token.issuer}:{ends_at:%F}",
                title=f"The grant of {issuer} to this site ends {_format_time(ends_at)}",
                text=f"Ask {issuer} to renew it. Without it, this site can no longer send work there.",
                path=GRANTS_PAGE,
            )


def _format_time(moment: datetime | None) -> str:
    return f"on {moment:%Y-%m-%d at %H:%M} UTC" if moment else "at an unknown time"
