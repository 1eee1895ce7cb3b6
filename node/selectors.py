"""Reads of nodes, and the rows of this package that an identity may see."""

import contextlib
import os
from collections.abc import Sequence
from datetime import datetime, timedelta
from uuid import UUID

from django.db.models import Exists, OuterRef, Q, QuerySet, Subquery

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.snapshot import read_in_groups
from capabilities.services import authorize, can_see_all_deployments, get_scoped_deployment_id
from node.hosts.rules import get_own_leader_term
from node.machines.rules.gpus import Gpu
from node.machines.rules.hardware import HardwareFacts
from node.machines.rules.resources import Resources
from node.models import (
    BenchmarkRun,
    ForeignContainer,
    Invitation,
    NetworkHost,
    Node,
    NodeEvent,
    Onboarding,
    Outgoing,
    Peer,
    PeerEvent,
    PortReservation,
    Reservation,
    UsageSample,
)
from node.workers.rules import is_local_node


def host_node() -> Node:
    """Return the node whose key is the site's: the first one, made by `./dms up`.

    It stays the site's identity when its machine is gone. `node.hosts.selectors.get_leader_node` is the machine that
    acts.
    """
    node = _find_first_node()
    if node is None:
        raise Refusal("not_found", "this site has no node yet", status=404, hint=f"start the site: {DMS} up")
    return node


def get_own_site_name() -> str:
    """Return this site's name, which is that of its host node. Other sites see the same name."""
    return Node.objects.order_by("created_at", "pk").values_list("name", flat=True).first() or "dmsweb"


def _find_first_node(key: UUID | None = None, name: str = "") -> Node | None:
    nodes = Node.objects.select_related("identity").order_by("created_at", "pk")
    if key:
        nodes = nodes.filter(pk=key)
    elif name:
        nodes = nodes.filter(name=name)
    return nodes.first()


def format_node_option(node: Node) -> str:
    """Return the option that names the node in a command, with a blank before it; empty for the host node, the
    default."""
    return "" if node.pk == host_node().pk else f" --node {node.name}"


def find_node(nodes: QuerySet[Node], text: str) -> Node | None:
    """Return the node with this id, peer id, DID or name. Ids come first, because another site chooses its names."""
    by_id = Q(peer_id=text) | Q(identity__did=text)
    with contextlib.suppress(ValueError):
        by_id |= Q(pk=UUID(text))
    matches = nodes.select_related("identity").filter(by_id | Q(name=text))
    return min(matches, key=lambda node: node.name == text, default=None)


def node_named(text: str) -> Node:
    """Return the site's node with this name, id, peer id or DID. Raise Refusal, with the names of the nodes, if none
    has it."""
    node = find_node(Node.objects.all(), text)
    if node is None:
        names = ", ".join(Node.objects.order_by("name").values_list("name", flat=True)[:20])
        raise Refusal(
            "not_found",
            f"this site has no machine {text[:200]!r}",
            status=404,
            hint=f"its machines are {names}; {DMS} machines shows them",
        )
    return node


def local_node() -> Node:
    """Return the node this process acts for: by DMS_NODE_ID, by DMS_NODE (a name), else the site's first."""
    key, name = os.environ.get("DMS_NODE_ID", ""), os.environ.get("DMS_NODE", "")
    node = _find_first_node(UUID(key) if key else None, name)
    if node is None:
        what = f"node {key or name} not found" if key or name else "this site has no node yet"
        raise Refusal("not_found", what, status=404, hint=f"start the site: {DMS} up")
    return node


def get_site_node() -> Node:
    """Return the node in whose name this process accepts requests: its own, but the first one under any leader."""
    return host_node() if get_own_leader_term() else local_node()


def get_local_node_ids() -> tuple[UUID, str]:
    """Return the id and the DID of `local_node()`. A process that acts for one node reads them once."""
    key = os.environ.get("DMS_NODE_ID", "")
    if key not in _IDS:
        node = local_node()
        ids = node.pk, node.identity.did
        if not key:
            return ids
        _IDS[key] = ids
    return _IDS[key]


_IDS: dict[str, tuple[UUID, str]] = {}


def _load_latest_usage_samples(nodes: Sequence[Node]) -> list[UsageSample | None]:
    newest = UsageSample.objects.filter(node=OuterRef("pk")).order_by("-at").values("pk")[:1]
    keys = Node.known.filter(pk__in=[node.pk for node in nodes]).values(sample=Subquery(newest))
    samples = {sample.node_id: sample for sample in UsageSample.objects.filter(pk__in=keys)}
    return [samples.get(node.pk) for node in nodes]


find_latest_usage_sample = read_in_groups(_load_latest_usage_samples)


def compute_cpu_busy_fractions(nodes: Sequence[Node], now: datetime) -> list[float | None]:
    """Return how busy each machine's cores are, from 0 to 1, with all its programs; None before the first measurement.

    The result is the higher of the newest sample and the mean of the last `cpu_sustained_s`. So a machine that is
    busy now ranks below an idle one, and so does one that is idle only for a moment.
    """
    samples = UsageSample.objects.filter(
        node__in=nodes, at__gt=now - timedelta(seconds=NUMBERS.cpu_sustained_s)
    )
    recent: dict[UUID, list[float]] = {node.pk: [] for node in nodes}
    for node_id, percent in samples.order_by("-at").values_list("node", "cpu_percent"):
        recent[node_id].append(percent)
    return [_compute_busy_fraction(node, recent[node.pk]) for node in nodes]


def _compute_busy_fraction(node: Node, recent: Sequence[float]) -> float | None:
    if not recent:
        sample = find_latest_usage_sample(node)
        recent = [sample.cpu_percent] if sample else []
    return min(1.0, max(recent[0], sum(recent) / len(recent)) / 100) if recent else None


def find_onboarded_resources(node: Node) -> Resources | None:
    """Return what the node offers, None when it is not onboarded."""
    row = Onboarding.objects.filter(node=node).first()
    return None if row is None else read_row_resources(row, node)


def has_onboarded_gpus() -> bool:
    """Say whether the node of this machine offers any GPU."""
    return any(map(is_local_node, Onboarding.objects.exclude(gpus=[]).values_list("node_id", flat=True)))


def read_row_resources(row: Onboarding | Reservation, node: Node | None = None) -> Resources:
    """Return the resources in a row; with `node`, also the present traits of its CPU and its GPUs."""
    gpus = tuple(Gpu.parse(gpu) for gpu in row.gpus)
    if node is None:
        return Resources(row.cpu_centicores, row.ram_bytes, row.disk_bytes, gpus)
    facts = HardwareFacts.parse(node.hardware)
    return Resources(row.cpu_centicores, row.ram_bytes, row.disk_bytes, facts.refresh_gpus(gpus), facts.cpu)


# People who may read the hardware of a node also see the node in lists.
SEES_NODES = "/dms/node/hardware"
SEES_PEERS = "/dms/node/peers/list"
SEES_INVITATIONS = "/dms/node/peers/invite"


def nodes_visible_to(identity: Identity) -> QuerySet[Node]:
    """Return the site's nodes for those who may read their hardware. `onboarded` tells whether each node is."""
    if not authorize(identity, SEES_NODES).allowed:
        return Node.objects.none()
    onboarding = Onboarding.objects.filter(node=OuterRef("pk"))
    return Node.objects.select_related("identity").annotate(onboarded=Exists(onboarding))


def samples_visible_to(identity: Identity) -> QuerySet[UsageSample]:
    """Return the usage samples of the nodes the identity sees."""
    if not authorize(identity, SEES_NODES).allowed:
        return UsageSample.objects.none()
    return UsageSample.objects.all()


def benchmarks_visible_to(identity: Identity) -> QuerySet[BenchmarkRun]:
    """Return the measurements of the nodes the identity sees."""
    if not authorize(identity, SEES_NODES).allowed:
        return BenchmarkRun.objects.none()
    return BenchmarkRun.objects.all()


def reservations_visible_to(identity: Identity) -> QuerySet[Reservation]:
    """Return the lines of the ledger: all, or those of the identity's own allocations."""
    rows = Reservation.objects.select_related("node", "owner")
    if deployment_id := get_scoped_deployment_id(identity):
        rows = rows.filter(deployment_id=deployment_id)
    return rows if can_see_all_deployments(identity) else rows.filter(owner=identity)


def ports_visible_to(identity: Identity) -> QuerySet[PortReservation]:
    """Return the reserved ports: all for those who see everything, else those of the identity's own allocations."""
    rows = PortReservation.objects.select_related("node")
    if can_see_all_deployments(identity) and not get_scoped_deployment_id(identity):
        return rows
    own = reservations_visible_to(identity).values("allocation_id")
    return rows.filter(allocation_id__in=own)


def external_containers_visible_to(identity: Identity) -> QuerySet[ForeignContainer]:
    """Return the external containers for those who see everything: the names of containers belong to other people."""
    rows = ForeignContainer.objects.select_related("node")
    return (
        rows if can_see_all_deployments(identity) and not get_scoped_deployment_id(identity) else rows.none()
    )


def node_events_visible_to(identity: Identity) -> QuerySet[NodeEvent]:
    """Return the timelines of the nodes: all, or only what the identity and the nodes did. Guests get none."""
    rows = NodeEvent.objects.select_related("node")
    if get_scoped_deployment_id(identity) or identity.is_guest_account:
        return rows.none()
    return rows if can_see_all_deployments(identity) else rows.filter(actor__in=["", identity.did])


def peers_visible_to(identity: Identity) -> QuerySet[Peer]:
    """Return the known sites for those who may list them."""
    return Peer.objects.all() if authorize(identity, SEES_PEERS).allowed else Peer.objects.none()


def peer_events_visible_to(identity: Identity) -> QuerySet[PeerEvent]:
    """Return the events of the sites that the identity sees."""
    return PeerEvent.objects.select_related("peer").filter(peer__in=peers_visible_to(identity))


def outgoing_visible_to(identity: Identity) -> QuerySet[Outgoing]:
    """Return the messages that wait for delivery to the sites that the identity sees."""
    return Outgoing.objects.select_related("peer").filter(peer__in=peers_visible_to(identity))


def network_host_visible_to(identity: Identity) -> QuerySet[NetworkHost]:
    """Return the site's libp2p host for those who may list its peers."""
    rows = NetworkHost.objects.order_by("pk")
    return rows if authorize(identity, SEES_PEERS).allowed else rows.none()


def invitations_visible_to(identity: Identity) -> QuerySet[Invitation]:
    """Return the invitations: all for a root, else those that the identity has made."""
    rows = Invitation.objects.select_related("created_by")
    if can_see_all_deployments(identity):
        return rows
    return rows.filter(created_by=identity) if authorize(identity, SEES_INVITATIONS).allowed else rows.none()
