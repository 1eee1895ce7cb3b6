"""The steps by which a site gets several hosts, and by which one of them begins to lead."""

from django.conf import settings
from django.db import Error as DatabaseFault
from django.db import connection
from django.utils import timezone

from capabilities.key import custody
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from dmsweb.database.schema import compute_release_id
from dmsweb.env import env_text
from dmsweb.launch.broker import read_broker_listen_address
from dmsweb.launch.hosts import membership
from dmsweb.launch.hosts.election import build_leader_url
from dmsweb.launch.hosts.kit import HostKit, detect_own_address, pack_host_kit
from dmsweb.launch.hosts.membership import Membership
from dmsweb.launch.processes import members
from node.hosts.rules import get_own_leader_term
from node.hosts.services import announce_new_leader, register_host
from node.models import Host, Leadership, Node
from node.workers.rules import is_on_worker_node


def load_own_node() -> Node:
    """Return the node of this machine."""
    return Node.objects.select_related("identity").get(peer_id=custody.load_own_key().public.peer_id())


def become_first_host() -> None:
    """Make this machine the first of several hosts. Its supervisor then starts the site again, as the leader."""
    if get_own_leader_term():
        return
    if not members.is_supervised():
        raise Refusal(
            "not_supervised",
            "only a supervisor can take and give up the lead, and this site runs without one",
            status=409,
            hint=f"start it with {DMS} up",
        )
    node = load_own_node()
    own = _build_first_membership(node)
    register_host(node, url=build_leader_url(own), address=own.address, now=timezone.now())
    membership.write(settings.DMS_HOME, own)


def _build_first_membership(node: Node) -> Membership:
    address = detect_own_address(env_text("DMS_WORKER_DATABASE_URL") or env_text("DATABASE_URL"))
    return Membership(node.peer_id, address, env_text("DMS_BIND"), settings.DMS_PORT)


def build_host_kit() -> HostKit:
    """Return what a new host gets."""
    own = membership.read(settings.DMS_HOME)
    if own is None:
        hint = f"make a new one with {DMS} machines invite --host"
        raise Refusal(
            "invitation_unknown", "the site was restored after this invitation", status=409, hint=hint
        )
    listen = None if env_text("REDIS_URL") else read_broker_listen_address()
    return pack_host_kit(settings.DMS_HOME, custody.node_key(), own, listen[1] if listen else 0)


def register_if_host(node: Node) -> bool:
    """Store this machine's address if it is a host, and say whether it is one. Raises Refusal."""
    own = membership.read(settings.DMS_HOME)
    if own is None or not own.is_host:
        return False
    register_host(node, url=build_leader_url(own), address=own.address, now=timezone.now())
    return True


def start_leading() -> Node:
    """Return the node of a supervisor that starts the site. Raises Refusal if the site has a leader, and it is none."""
    node = load_own_node()
    if get_own_leader_term():
        register_if_host(node)
        Node.objects.filter(pk=node.pk).update(release=compute_release_id())
        announce_new_leader(node, timezone.now())
    elif has_several_hosts():
        is_host = Host.objects.filter(node=node).exists()
        if is_host:  # the machine failed between the rows and the file, or its home is an older copy
            membership.write(settings.DMS_HOME, _build_first_membership(node))
        hint = (
            "start it again"
            if is_host
            else f"run {DMS} machines invite --host on a host, and its command here"
        )
        raise Refusal(
            "not_elected", "the site has several hosts, and this home has no part in that", hint=hint
        )
    return node


def forbid_unsupervised_host() -> None:
    """Refuse a process of the site that no supervisor would stop when another host leads."""
    if not is_on_worker_node() and has_several_hosts():
        hint = f"start this host with {DMS} up"
        raise Refusal(
            "not_elected", "a site with several hosts needs their supervisors", status=503, hint=hint
        )


def start_following_leader() -> None:
    """Tell the supervisor of a worker node that the site's Redis now moves with its leader."""
    if not membership.get_membership_path(settings.DMS_HOME).exists() and has_several_hosts():
        membership.write(settings.DMS_HOME, Membership())


def has_several_hosts() -> bool:
    """Say whether the database is that of a site with several hosts, whatever this home knows of it."""
    try:
        return connection.vendor == "postgresql" and Leadership.objects.exists()
    except DatabaseFault:  # a web process waits for the tables
        return False
