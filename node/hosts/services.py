"""Makes a node a host, announces a new leader, and hands the lead over."""

import hashlib
from datetime import datetime

from django.conf import settings
from django.db import transaction

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from node.actors.registry import Call
from node.hosts.selectors import is_host_present, list_hosts
from node.machines.services.hardware import record_node_event
from node.models import Host, Leadership, Node
from node.notices.rules import Kind
from node.notices.services import notify_operators
from node.pages.live import publish_live_update
from node.statements import LeaderChosen, LeadershipTaken

SHARED_SECRETS = ("site", "django", "broker")


def register_host(node: Node, *, url: str, address: str, now: datetime) -> None:
    """Note that this machine is a host. The first one becomes the leader. Raises Refusal if its secrets differ."""
    fingerprint = _hash_shared_secrets()
    with transaction.atomic():
        defaults = {
            "holder": node.peer_id,
            "announced": node.peer_id,
            "since": now,
            "fingerprint": fingerprint,
        }
        leadership, _ = Leadership.objects.get_or_create(pk=1, defaults=defaults)
        if leadership.fingerprint != fingerprint:
            folder = settings.DMS_HOME.path("secrets")
            raise Refusal(
                "other_secrets",
                f"{folder} has other secrets than the site's other hosts",
                status=409,
                hint=f"copy the files {', '.join(SHARED_SECRETS)} from the same folder of another host",
            )
        Host.objects.update_or_create(node=node, defaults={"url": url, "address": address})


def _hash_shared_secrets() -> str:
    secrets = " ".join(settings.DMS_HOME.get_or_create_secret(name) for name in SHARED_SECRETS)
    return hashlib.sha256(f"dms:hosts:1 {secrets}".encode()).hexdigest()


def announce_new_leader(node: Node, now: datetime) -> None:
    """Tell the operators that this node leads, unless it did so before."""
    with transaction.atomic():
        rows = Leadership.objects.filter(holder=node.peer_id).exclude(announced=node.peer_id)
        former = Node.objects.filter(peer_id__in=rows.values("announced")).first()
        if not rows.update(announced=node.peer_id, since=now):
            return
        record_node_event(node, "presence", LeadershipTaken(former.name if former else None))
        notify_operators(
            Kind.NEW_LEADER,
            key=f"{node.pk}:{now.timestamp()}",
            title=f"{node.name} leads the site now",
            text=f"{former} led it before.",
            path="/nodes/#hosts",
        )


def hand_over_leadership(call: Call, name: str) -> Node:
    """Ask the leader to stop, so that the named host leads, or else any other; return that host. Raises Refusal."""
    leadership = Leadership.objects.first()
    holder = leadership.holder if leadership else ""
    others = [
        host for host in list_hosts() if host.node.peer_id != holder and is_host_present(host, call.now)
    ]
    chosen = next((host.node for host in others if name in ("", host.node.name)), None)
    if chosen is None:
        names = ", ".join(host.node.name for host in others)
        raise Refusal(
            "no_successor",
            f"{name} is not another host that runs" if name else "no other host runs",
            status=409,
            hint=f"these can take over: {names}" if names else f"{DMS} machines invite --host adds one",
        )
    with transaction.atomic():
        Leadership.objects.update(successor=chosen.peer_id)
        record_node_event(chosen, "presence", LeaderChosen(), actor=call.invoker.did)
    return chosen


def require_not_leader(node: Node) -> None:
    """Raise Refusal if the node leads the site."""
    if not Leadership.objects.filter(holder=node.peer_id).exists():
        return
    if not Host.objects.exclude(node=node).exists():
        hint = f"{DMS} site down stops the site"
        raise Refusal("last_host", f"{node.name} is the only host of the site", status=409, hint=hint)
    raise Refusal(
        "own_site", f"{node.name} leads the site", status=409, hint=f"first run {DMS} machines hand-over"
    )


def require_other_key_holder(node: Node, now: datetime) -> None:
    """Raise Refusal if the node is a host and no other one runs: it may have the only copy of the site's key."""
    hosts = list_hosts()
    running_others = [host for host in hosts if host.node != node and is_host_present(host, now)]
    if not running_others and any(host.node == node for host in hosts):
        raise Refusal(
            "no_successor",
            f"no other host runs, so {node.name} may have the only copy of the site's key",
            status=409,
            hint="start another host first",
        )


def remove_host(node: Node) -> None:
    """Let a node that leaves the site lead no more."""
    if Host.objects.filter(node=node).delete()[0]:
        publish_live_update(f"node.{node.pk}")


def forget_all_hosts() -> None:
    """Make a restored site one of a single host. The backup has no other host's key."""
    Host.objects.all().delete()
    Leadership.objects.all().delete()
