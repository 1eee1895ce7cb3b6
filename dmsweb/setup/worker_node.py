"""A worker node joins an existing site, or leaves it.

Both change only the node's own row. Only the host node migrates the database.
"""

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
from dmsweb.database.record import record_postgresql_database
from dmsweb.database.schema import build_database_down_refusal, compute_release_id, count_applied_migrations
from dmsweb.env import env_text
from dmsweb.launch import pins
from dmsweb.launch.hosts import membership
from dmsweb.launch.preparation import PreparationResult
from dmsweb.launch.report import RoleEndedError
from dmsweb.launch.site_addresses import SharedAddresses
from dmsweb.setup import hosts
from dmsweb.setup.steps import create_node_row, ensure_local_token, ensure_node_key, validate_broker_url
from node.actors.registry import Call
from node.hosts.services import remove_host, require_not_leader, require_other_key_holder
from node.machines.services import onboarding
from node.machines.services.hardware import record_node_event
from node.models import Node, ServiceCertificate
from node.selectors import host_node
from node.statements import MachineLeftSite
from node.workers import services as presence
from workers.runner.reconciliation import remove_orphaned_executions

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")


def join_site(name: str, progress: Callable[[str], None]) -> PreparationResult:
    """Return the keys and ids that the supervisor needs.

    Raises Refusal if this machine cannot join, and RoleEndedError if it must connect again with new certificates.
    """
    if name and not NAME.fullmatch(name):
        raise Refusal(
            "bad_name",
            f"{name!r} is not a valid name of a node",
            hint="use letters, digits, dots, dashes and underscores",
        )
    _require_shareable_addresses()
    progress("connecting to the site's database")
    host = _load_host_node()
    _require_same_release(host)
    # This node may have joined before the site had the certificates. A pin that it has is never replaced from here.
    if pins.add_missing_pins(
        settings.DMS_HOME, dict(ServiceCertificate.objects.values_list("service", "pem"))
    ):
        raise RoleEndedError
    validate_broker_url(settings.REDIS_URL, progress)
    ensure_node_key(progress)
    key = custody.load_own_key()
    did = encode_did_key(key.public)
    if did == host.identity.did and not membership.is_host(settings.DMS_HOME):
        raise Refusal(
            "own_site",
            f"the home {settings.DMS_HOME.root} belongs to the host node of the site, {host.name}",
            status=409,
            hint=f"start it with {DMS} up; a second node on this machine needs a DMS_HOME of its own",
        )
    node = _get_or_create_node(key, name, did)
    record_postgresql_database(settings.DMS_HOME, settings.DATABASES["default"])
    if hosts.register_if_host(node):
        ensure_local_token()
    hosts.start_following_leader()
    return PreparationResult(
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


def leave_site() -> tuple[str, str]:
    """Offboard this node and mark it as left; return its name and the site's DID. Raises Refusal."""
    node = find_own_node()
    require_not_leader(node)
    now = timezone.now()
    require_other_key_holder(node, now)
    call = Call(invoker=node.identity, node=node, now=now, source="cli")
    if onboarding.is_onboarded(node):
        onboarding.offboard_machine(call)
    remove_orphaned_executions(
        node
    )  # the worker is stopped next, maybe before it has removed the kept containers
    remove_host(node)
    presence.mark_node_offline(node, now)
    record_node_event(node, "presence", MachineLeftSite())
    return node.name, host_node().identity.did


def _require_shareable_addresses() -> None:
    problems = SharedAddresses(env_text("DATABASE_URL"), settings.REDIS_URL).list_problems()
    if problems:
        raise Refusal(
            "not_shared",
            "; ".join(problem for problem, _ in problems),
            hint="; ".join(f"set {hint}" for _, hint in problems),
            reasons=tuple(Reason("shared", problem, hint=hint) for problem, hint in problems),
        )


def _load_host_node() -> Node:
    """Return the host node; raise Refusal if the database cannot be reached, or no site uses it yet."""
    try:
        counts = count_applied_migrations()
        if counts["default"] > 0:
            return host_node()
    except Refusal:
        pass
    except DatabaseFault as error:
        raise _build_unreachable_refusal(str(error)) from None
    if counts["default"] < 0:
        raise _build_unreachable_refusal("it does not answer, or lacks the tables of a site")
    raise Refusal(
        "no_site",
        "no site uses the database in DATABASE_URL yet",
        status=409,
        hint=f"first start the host node with the same DATABASE_URL and REDIS_URL: {DMS} up",
    )


def _build_unreachable_refusal(reason: str) -> Refusal:
    return build_database_down_refusal(
        reason,
        "compare DATABASE_URL with that of the host node, and check pg_hba.conf and the firewall; "
        f"if PostgreSQL has a new certificate, join again: {DMS} machines invite --worker",
    )


def _require_same_release(host: Node) -> None:
    own = compute_release_id()
    if is_same_version(host.release, own):
        return
    raise Refusal(
        "other_release",
        f"the site runs release {host.release or 'unknown'}, this machine has {own}",
        status=409,
        hint="bring both to the same release: update this checkout, or that of the host node and restart it",
    )


def _get_or_create_node(key: Any, name: str, did: str) -> Node:
    existing = Node.objects.select_related("identity").filter(identity__did=did).first()
    if existing is not None and name not in ("", existing.name):
        raise Refusal(
            "other_node",
            f"this home belongs to the node {existing.name} of the site, not to {name}",
            status=409,
            hint=f"{DMS} machines worker --node {existing.name}, or another DMS_HOME",
        )
    wanted = existing.name if existing else name or socket.gethostname()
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
        node = existing or create_node_row(key, wanted)
        Node.objects.filter(pk=node.pk).update(release=compute_release_id())
    return node
