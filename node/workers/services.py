"""Invitations of worker nodes, and the heartbeats of all nodes.

The invitation of a worker node is a row like the invitation of a site. It allows only the behavior that redeems it.
"""

import itertools
from collections.abc import Callable, Mapping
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
from node.machines.services.hardware import record_node_event
from node.machines.signals import capacity_freed
from node.models import Host, Invitation, Node, ServiceCertificate
from node.outside import OUTSIDE
from node.pages.live import publish_live_update
from node.peers.rules.invitations import WORKER_REDEEM_CAPABILITY, InvitationLink
from node.peers.services.hello import GREET
from node.peers.services.invitations import require_valid_invitation
from node.peers.services.peers import read_own_tls_fingerprint, require_own_addresses
from node.selectors import host_node
from node.statements import (
    MachineBack,
    MachineInvitationUsed,
    MachineInvited,
    MachineLost,
    MachineOffline,
)
from node.wake import NETWORK_QUEUE, enqueue_on_commit
from node.workers import rules
from node.workers.selectors import NODE_LOST_TIMEOUT, find_listening_start, is_only_slow

REDEEM = WORKER_REDEEM_CAPABILITY
KEPT = timedelta(seconds=NUMBERS.expired_kept_s)


def require_shared_services() -> dict[str, Any]:
    """Return the addresses and certificates of the site's database and broker. Raise Refusal if another machine could
    not use them."""
    source: Callable[[], dict[str, Any]] | None = OUTSIDE.shared
    if source is None:
        raise Refusal(
            "not_shared", "this process does not know the address of the site's database", status=503
        )
    shared_services = source()
    if shared_services["faults"]:
        raise Refusal(
            "not_shared",
            "another machine cannot join this site as a worker node: "
            + "; ".join(problem for problem, _ in shared_services["faults"]),
            status=409,
            hint="start it with "
            + " and ".join(hint for _, hint in shared_services["faults"])
            + " (docs/site/several-machines.md)",
        )
    return shared_services


def expects_other_machines(now: datetime) -> bool:
    """Say whether the site has ever had a second machine, which may return, or has invited one."""
    if Node.objects.count() > 1 or Host.objects.exists():
        return True
    invitations = Invitation.objects.filter(ended_at=None, expires_at__gt=now)
    return [REDEEM] in invitations.values_list("offers", flat=True)


def publish_certificates(certificates: Mapping[str, str]) -> None:
    """Store the certificates of the site's Redis and PostgreSQL, by service, in place of earlier ones."""
    with transaction.atomic():
        ServiceCertificate.objects.exclude(service__in=certificates).delete()
        for service, pem in certificates.items():
            ServiceCertificate.objects.update_or_create(service=service, defaults={"pem": pem})


def invite_worker_node(
    call: Call, *, name: str, lifetime: timedelta, host: bool = False
) -> tuple[Invitation, InvitationLink, list[str]]:
    """Create an invitation for one machine. Return it, its link, which is stored nowhere, and warnings.

    The machine of a `host` invitation gets the site's keys, too.
    """
    if not call.is_root:
        # Otherwise the capability `/dms/node`, which other sites and roles may have, would be worth as much as `/`.
        raise Refusal(
            "not_authorized",
            "a worker node can do everything that the site can, so only an administrator may invite one",
            status=403,
            hint=f"ask an administrator; another site joins with {DMS} machines invite, without --worker",
            capability="/",
        )
    shared_services = require_shared_services()
    if name and Node.known.filter(name=name).exists():
        raise Refusal(
            "name_taken",
            f"the name {name} is taken by a node of this site or of another one",
            status=409,
            hint="choose another name",
        )
    addresses = require_own_addresses()
    OUTSIDE.shared_open()
    if host:
        OUTSIDE.hosts_begin()
    secret = PrivateKey.generate()
    expires = call.now + lifetime
    ends_ns = int(expires.timestamp() * NS)
    link = InvitationLink(
        get_site_identity().did,
        host_node().name,
        tuple(addresses),
        secret,
        ends_ns,
        ends_ns,
        (REDEEM,),
        (),
        tls=read_own_tls_fingerprint(),
    ).sign(custody.node_key())
    with transaction.atomic():
        row = Invitation.objects.create(
            did=link.holder,
            note=f"{'host' if host else 'machine'} {name}".strip(),
            admits_host=host,
            offers=[REDEEM],
            created_by=call.invoker,
            made_with=services.get_api_token_key(call.invoker),
            expires_at=expires,
            member_until=expires,
        )
        # The token outlives the link, so that the row can tell a late machine that the invitation has expired.
        services.grant_capabilities(
            get_site_identity(), link.holder, [REDEEM], lifetime + KEPT, action="invoke"
        )
        record_node_event(
            call.node,
            "invitation",
            MachineInvited(name, is_host=host),
            actor=call.invoker.did,
        )
    return row, link, list(shared_services["warnings"])


def issue_worker_credentials(call: Call, key: str) -> dict[str, str]:
    """Return the site's addresses to the machine that holds an invitation, once, encrypted for its key."""
    row = Invitation.objects.filter(did=call.invoker.did).first()
    if row is None or row.offers != [REDEEM]:
        raise Refusal(
            "invitation_unknown",
            "this site has no such invitation for a worker node",
            status=404,
            hint=f"{DMS} machines invite --worker here makes one",
        )
    require_valid_invitation(row)
    now = timezone.now()
    shared_services = require_shared_services()
    response = rules.seal_worker_credentials(
        {
            "database_url": shared_services["database_url"],
            "redis_url": shared_services["redis_url"],
            "certificates": shared_services["certificates"],
            "host_did": get_site_identity().did,
            "release": host_node().release,
            **({"host": OUTSIDE.host_kit()} if row.admits_host else {}),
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
            require_valid_invitation(row)
            raise Refusal(
                "invitation_used",
                f"the invitation was used on {row.used_at or now:%Y-%m-%d %H:%M} UTC",
                status=409,
                hint="an invitation admits one machine, once: ask for a new one",
            )
        record_node_event(call.node, "invitation", MachineInvitationUsed(str(row)), actor=row.created_by.did)
    return response


def record_heartbeat(node: Node, now: datetime, *, starting: bool = False) -> bool:
    """Record a heartbeat of the node's worker. Return True when the node was lost before.

    Only a starting worker ends the state offline: a late heartbeat of one that stops must not end it.
    """
    if starting and node.last_seen_at is None:
        # Other sites can choose a node once they know of it, so they are told now and not a minute later.
        enqueue_on_commit(GREET, queue=NETWORK_QUEUE)
    row = Node.objects.filter(pk=node.pk) if starting else Node.objects.filter(pk=node.pk, left_at=None)
    if row.filter(left_at=None, lost_at=None).update(last_seen_at=now):
        return False
    with transaction.atomic():
        since = row.values_list("lost_at", flat=True).first()
        if row.update(last_seen_at=now, left_at=None, lost_at=None, removed_at=None):
            publish_live_update(f"node.{node.pk}")
            capacity_freed.send(sender=None, node_id=node.pk)
        if since is not None:
            record_node_event(node, "presence", MachineBack(lost_at=since))
    return since is not None


def mark_node_offline(node: Node, now: datetime) -> None:
    """Record that the node's worker was stopped on purpose."""
    with transaction.atomic():
        if Node.objects.filter(pk=node.pk, left_at=None).update(left_at=now, lost_at=None):
            record_node_event(node, "presence", MachineOffline())


def _list_overdue_nodes(now: datetime) -> QuerySet[Node]:
    rows = Node.objects.select_related("identity")
    return rows.filter(left_at=None, lost_at=None, last_seen_at__lt=now - NODE_LOST_TIMEOUT)


def mark_lost_nodes(now: datetime) -> list[Node]:
    """Mark the nodes that are newly lost, and return them."""
    if (awake := find_listening_start()) and now - awake < NODE_LOST_TIMEOUT:
        return []
    lost = []
    for node in itertools.filterfalse(is_only_slow, _list_overdue_nodes(now)):
        with transaction.atomic():
            # A single conditional UPDATE: a heartbeat that came in the meantime wins.
            if _list_overdue_nodes(now).filter(pk=node.pk).update(lost_at=now):
                seen = node.last_seen_at
                record_node_event(node, "presence", MachineLost(seen), seen=str(seen))
                lost.append(node)
    publish_live_update(*(f"node.{node.pk}" for node in lost))
    return lost
