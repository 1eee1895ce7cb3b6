"""A worker node joins an existing site, or leaves it.

Both change only the node's own row. Only the host node migrates the database.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Callable
from typing import Any

from django.conf import settings
from django.db import Error as DatabaseFault
from django.db import transaction
from django.utils import timezone

from capabilities.key import custody
from capabilities.key.rules.did import encode_did_key
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason, Refusal
from capabilities.rules.version import is_same_version
from dmsweb.database.record import note
from dmsweb.database.schema import applied, release, unreachable
from dmsweb.env import env_text
from dmsweb.launch.hosts import membership
from dmsweb.launch.preparing import Prepared
from dmsweb.launch.shared import Shared
from dmsweb.setup import hosts
from dmsweb.setup.steps import broker_check, key_ensure, local_token_ensure, node_row
from node.actors.registry import Call
from node.hosts.services import remove_host, require_not_leader
from node.machine.services import onboarding
from node.machine.services.hardware import record_node_event
from node.models import Node
from node.selectors import host_node
from node.workers import services as presence
from workers.runner.reconciliation import remove_orphaned_executions

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")


def join_site(name: str, progress: Callable[[str], None]) -> Prepared:
    """Return the keys and ids that the supervisor needs. Raises Refusal if this machine cannot join."""
    if name and not NAME.fullmatch(name):
        raise Refusal(
            "bad_name",
            f"{name!r} is not a valid name of a node",
            hint="use letters, digits, dots, dashes and underscores",
        )
    _shared_check()
    progress("connecting to the site's database")
    broker_check(settings.REDIS_URL, progress)
    host = _host()
    _release_check(host)
    key_ensure(progress)
    key = custody.load_own_key()
    did = encode_did_key(key.public)
    if did == host.identity.did and not membership.is_host(settings.DMS_HOME):
        raise Refusal(
            "own_site",
            f"the home {settings.DMS_HOME.root} belongs to the host node of the site, {host.name}",
            status=409,
            hint=f"start it with {DMS} up; a second node on this machine needs a DMS_HOME of its own",
        )
    node = _node(key, name, did)
    note(settings.DMS_HOME, settings.DATABASES["default"])
    if hosts.register(node):
        local_token_ensure()
    return Prepared(
        keys=custody.export_keys_for_children(),
        did=did,
        peer_id=node.peer_id,
        node_id=str(node.pk),
        name=node.name,
        host_did=host.identity.did,
        admin_password=None,
    )


def find_own_node() -> Node:
    """Return the node that has the key of this home."""
    try:
        return Node.objects.select_related("identity").get(
            identity__did=encode_did_key(custody.load_own_key().public)
        )
    except Node.DoesNotExist:
        raise Refusal("not_found", "the site has no node with this machine's key", status=404) from None


def leave_site() -> str:
    """Offboard this node and mark it as left; return its name. Raises Refusal while work runs here."""
    node = find_own_node()
    require_not_leader(node)
    now = timezone.now()
    call = Call(invoker=node.identity, node=node, now=now, source="cli")
    if onboarding.is_onboarded(node):
        onboarding.offboard_machine(call)
    remove_orphaned_executions(
        node
    )  # the worker is stopped next, maybe before it has removed the kept containers
    remove_host(node)
    presence.mark_node_offline(node, now)
    record_node_event(node, "presence", "has left the site")
    return node.name


def _shared_check() -> None:
    faults = Shared(env_text("DATABASE_URL"), settings.REDIS_URL).faults()
    if faults:
        raise Refusal(
            "not_shared",
            "; ".join(fault for fault, _ in faults),
            hint="; ".join(f"set {hint}" for _, hint in faults),
            reasons=tuple(Reason("shared", fault, hint=hint) for fault, hint in faults),
        )


def _host() -> Node:
    """Return the host node; raise Refusal if the database cannot be reached, or no site uses it yet."""
    try:
        counts = applied()
        if counts["default"] > 0:
            return host_node()
    except Refusal:
        pass
    except DatabaseFault as fault:
        raise _unreachable(str(fault)) from None
    if counts["default"] < 0:
        raise _unreachable("it does not answer, or lacks the tables of a site")
    raise Refusal(
        "no_site",
        "no site uses the database in DATABASE_URL yet",
        status=409,
        hint=f"first start the host node with the same DATABASE_URL and REDIS_URL: {DMS} up",
    )


def _unreachable(why: str) -> Refusal:
    return unreachable(
        why, "compare DATABASE_URL with that of the host node, and check pg_hba.conf and the firewall"
    )


def _release_check(host: Node) -> None:
    own = release()
    if is_same_version(host.release, own):
        return
    raise Refusal(
        "other_release",
        f"the site runs release {host.release or 'unknown'}, this machine has {own}",
        status=409,
        hint="bring both to the same release: update this checkout, or that of the host node and restart it",
    )


def _node(key: Any, name: str, did: str) -> Node:
    known = Node.objects.select_related("identity").filter(identity__did=did).first()
    if known is not None and name not in ("", known.name):
        raise Refusal(
            "other_node",
            f"this home belongs to the node {known.name} of the site, not to {name}",
            status=409,
            hint=f"{DMS} worker --node {known.name}, or another DMS_HOME",
        )
    wanted = known.name if known else name or socket.gethostname()
    other = Node.known.filter(name=wanted).exclude(identity__did=did).first()
    if other is not None and name:
        whose = (
            "of another site" if other.site else f"with another machine's key ({other.hostname or 'unknown'})"
        )
        raise Refusal(
            "name_taken",
            f"the name {name} is taken by a node {whose}",
            status=409,
            hint="choose another name, or use the DMS_HOME that has the key of that node",
        )
    with transaction.atomic():
        node = known or node_row(key, wanted)
        Node.objects.filter(pk=node.pk).update(release=release())
    return node
