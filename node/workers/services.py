"""Invitations of worker nodes, and the heartbeats of all nodes.

The invitation of a worker node is a row like the invitation of a site. It allows only the behavior that redeems it.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any

from django.db import transaction
from django.db.models import QuerySet
from django.utils import timezone

from capabilities import services
from capabilities.config.numbers import NUMBERS
from capabilities.key import custody
from capabilities.key.rules.keys import PrivateKey
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.times import NS
from capabilities.selectors import get_site_identity
from node.actors.registry import Call
from node.machine.services.hardware import node_event
from node.machine.signals import freed
from node.models import Invitation, Node
from node.outside import OUTSIDE
from node.pages.live import changed
from node.peers.rules.invitations import MACHINE, Link
from node.peers.services.hello import GREET
from node.peers.services.invitations import still_good
from node.peers.services.peers import invited_to, own_fingerprint
from node.selectors import host_node
from node.wake import NETWORK, wake
from node.workers import rules
from node.workers.selectors import PATIENCE, awake_at, only_slow

REDEEM = MACHINE
# The first word in the note of an invitation for a host. Only `worker_invite` writes the notes of these rows.
HOST = "host"
KEPT = timedelta(seconds=NUMBERS.expired_kept_s)


def shared() -> dict[str, Any]:
    """Return the addresses of the site's database and broker, and what is wrong with them. Raise Refusal when this
    process does not know them."""
    source: Callable[[], dict[str, Any]] | None = OUTSIDE.shared
    if source is None:
        raise Refusal(
            "not_shared", "this process does not know the address of the site's database", status=503
        )
    return source()


def worker_invite(
    call: Call, *, name: str, lifetime: timedelta, host: bool = False
) -> tuple[Invitation, Link, list[str]]:
    """Create an invitation for one machine. Return it, its link, which is stored nowhere, and warnings.

    The machine of a `host` invitation gets the site's keys, too.
    """
    if not call.is_root:
        # Otherwise the capability `/dms/node`, which other sites and roles may have, would be worth as much as `/`.
        raise Refusal(
            "not_authorized",
            "a worker node can do everything that the site can, so only an administrator may invite one",
            status=403,
            hint=f"ask an administrator; another site joins with {DMS} invite, without --worker",
            capability="/",
        )
    found = shared()
    if found["faults"]:
        raise Refusal(
            "not_shared",
            "another machine cannot join this site as a worker node: "
            + "; ".join(fault for fault, _ in found["faults"]),
            status=409,
            hint="start it with "
            + " and ".join(hint for _, hint in found["faults"])
            + " (docs/several-machines.md)",
        )
    if name and Node.known.filter(name=name).exists():
        raise Refusal(
            "name_taken",
            f"the name {name} is taken by a node of this site or of another one",
            status=409,
            hint="choose another name",
        )
    addresses = invited_to()
    if host:
        OUTSIDE.hosts_begin()
    secret = PrivateKey.generate()
    expires = call.now + lifetime
    ends_ns = int(expires.timestamp() * NS)
    link = Link(
        get_site_identity().did,
        host_node().name,
        tuple(addresses),
        secret,
        ends_ns,
        ends_ns,
        (REDEEM,),
        (),
        tls=own_fingerprint(),
    ).sign(custody.node_key())
    with transaction.atomic():
        row = Invitation.objects.create(
            did=link.holder,
            note=f"{HOST if host else 'machine'} {name}".strip(),
            offers=[REDEEM],
            created_by=call.invoker,
            expires_at=expires,
            member_until=expires,
        )
        # The token outlives the link, so that the row can tell a late machine that the invitation has expired.
        services.grant_capabilities(
            get_site_identity(), link.holder, [REDEEM], lifetime + KEPT, action="invoke"
        )
        node_event(
            call.node,
            "invitation",
            f"invited a {HOST if host else 'worker node'} {name}".strip(),
            actor=call.invoker.did,
        )
    return row, link, list(found["warnings"])


def worker_redeem(call: Call, key: str) -> dict[str, str]:
    """Return the site's addresses to the machine that holds an invitation, once, encrypted for its key."""
    row = Invitation.objects.filter(did=call.invoker.did).first()
    if row is None or row.offers != [REDEEM]:
        raise Refusal(
            "invitation_unknown",
            "this site has no such invitation for a worker node",
            status=404,
            hint=f"{DMS} invite --worker here makes one",
        )
    still_good(row)
    now = timezone.now()
    found = shared()
    answer = rules.seal(
        {
            "database_url": found["database_url"],
            "redis_url": found["redis_url"],
            "host_did": get_site_identity().did,
            "release": host_node().release,
            **({"host": OUTSIDE.host_kit()} if row.note.partition(" ")[0] == HOST else {}),
        },
        key,
        row.did,
    )
    with transaction.atomic():
        # A single conditional UPDATE: of two machines at once only one gets in, and none after the invitation was
        # ended.
        if not Invitation.objects.filter(pk=row.pk, used_at=None, ended_at=None).update(
            used_at=now, used_by=f"machine {key[:16]}"
        ):
            row.refresh_from_db()
            still_good(row)
            raise Refusal(
                "invitation_used",
                f"the invitation was used on {row.used_at or now:%Y-%m-%d %H:%M} UTC",
                status=409,
                hint="an invitation admits one machine, once: ask for a new one",
            )
        text = f"{row} has used its invitation and knows the site's database and broker now"
        node_event(call.node, "invitation", text, actor=row.created_by.did)
    return answer


def beat(node: Node, now: datetime, *, starting: bool = False) -> bool:
    """Record a heartbeat of the node's worker. Return True when the node was lost before.

    Only a starting worker ends the state offline: a late heartbeat of one that stops must not end it.
    """
    if starting and node.last_seen_at is None:
        # Other sites can choose a node once they know of it, so they are told now and not a minute later.
        wake(GREET, queue=NETWORK)
    row = Node.objects.filter(pk=node.pk) if starting else Node.objects.filter(pk=node.pk, left_at=None)
    if row.filter(left_at=None, lost_at=None).update(last_seen_at=now):
        return False
    with transaction.atomic():
        since = row.values_list("lost_at", flat=True).first()
        if row.update(last_seen_at=now, left_at=None, lost_at=None, removed_at=None):
            changed(f"node.{node.pk}")
            freed.send(sender=None, node_id=node.pk)
        if since is not None:
            node_event(node, "presence", f"back after it was lost at {since:%Y-%m-%d %H:%M:%S} UTC")
    return since is not None


def leave(node: Node, now: datetime) -> None:
    """Record that the node's worker was stopped on purpose."""
    with transaction.atomic():
        if Node.objects.filter(pk=node.pk, left_at=None).update(left_at=now, lost_at=None):
            node_event(node, "presence", "offline: its worker was stopped")


def _late(now: datetime) -> QuerySet[Node]:
    rows = Node.objects.select_related("identity")
    return rows.filter(left_at=None, lost_at=None, last_seen_at__lt=now - PATIENCE)


def newly_lost(now: datetime) -> list[Node]:
    """Mark the nodes that are newly lost, and return them."""
    if (awake := awake_at()) and now - awake < PATIENCE:
        return []
    found = []
    for node in itertools.filterfalse(only_slow, _late(now)):
        with transaction.atomic():
            # A single conditional UPDATE: a heartbeat that came in the meantime wins.
            if _late(now).filter(pk=node.pk).update(lost_at=now):
                seen = node.last_seen_at
                node_event(
                    node,
                    "presence",
                    f"lost: its worker was last seen at {seen:%Y-%m-%d %H:%M:%S} UTC",
                    seen=str(seen),
                )
                found.append(node)
    changed(*(f"node.{node.pk}" for node in found))
    return found
