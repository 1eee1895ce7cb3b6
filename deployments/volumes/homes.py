"""Where the volumes of an ensemble are, on this site and on others, and what follows for its placement.

An ensemble node asks only the node that has its volumes, because a database would begin empty elsewhere. Only `peer`
in the ensemble and `failure_recovery: redeploy` take it away from them, and the timeline then says what stayed behind.
With `failure_recovery: restore` it leaves a lost node if backups can take the place of its volumes.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from django.db.models import F, Q, QuerySet
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason
from capabilities.rules.snapshot import read_once
from deployments.backups.recovery_selectors import (
    explain_blocked_recovery,
    is_node_gone,
    list_unfit_restore_nodes,
)
from deployments.bids.rules.request import RequestedEnsemble, RequestedNode
from deployments.bids.services.bidding import list_location_mismatches
from deployments.ensemble.document import deserialize_volumes
from deployments.ensemble.model import Ensemble, NodeSpec
from deployments.ensemble.replica_expansion import group_by_service
from deployments.models import Allocation, BidRequest, Deployment
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.services.timeline import record_timeline_event
from deployments.volumes.services import list_unfinished_by_name
from deployments.volumes.site_selectors import resolve_volume_name
from deployments.volumes.statements import VolumeLeftBehind
from node.models import Node, Peer, Volume
from node.workers.selectors import is_node_worker_lost

# No node has this peer id, so a request with it gets no bid.
NOWHERE: Final = "nowhere"
ELSEWHERE_HINT: Final = "name another machine with `peer`, or give the volume another name"
STRANDED_HINT: Final = (
    "wait for that machine; or to begin with empty volumes, name another with `peer` in place of `restore`"
)


@dataclass(frozen=True, slots=True)
class VolumeHomes:
    """The existing volumes of one ensemble node. Each may have copies on several nodes, the last used one first."""

    spec: NodeSpec
    copies: Mapping[str, Sequence[Volume]]
    # An allocation that mounts them is told to start there. It may write before this site hears of it.
    starting_on: Node | None = None

    @property
    def home(self) -> Node | None:
        """The node with the newest data: where it starts, or else the one that has all and had one in use last."""
        if self.starting_on:
            return self.starting_on
        for volumes in self.copies.values():
            for copy in volumes:
                if len(self.list_copies_on(copy.node.peer_id)) == len(self.copies):
                    return copy.node
        return None

    @property
    def peer(self) -> str:
        """The peer id of the node on which it runs; empty if it has no volumes, or no node has all."""
        return self.spec.peer or (home.peer_id if (home := self.home) else "")

    def list_copies_on(self, peer_id: str) -> list[Volume]:
        """Return the copies on one node."""
        return [copy for volumes in self.copies.values() for copy in volumes if copy.node.peer_id == peer_id]

    def filter_existing(self, excluded_ids: Collection[int | None] = ()) -> VolumeHomes:
        """Return it without the volumes that have yet to begin, and without those with these ids."""
        copies = {
            name: [copy for copy in volumes if copy.pk and copy.pk not in excluded_ids]
            for name, volumes in self.copies.items()
        }
        return replace(self, copies={name: volumes for name, volumes in copies.items() if volumes})

    def find_problem(self) -> Reason | None:
        """Return why it cannot run anywhere until somebody decides."""
        path = f"nodes.{self.spec.name}"
        if self.copies and not self.peer:
            spread = ", ".join(
                f"{format_volume_label(volumes[0])} on {volumes[0].node.name}"
                for volumes in self.copies.values()
            )
            peers = dict.fromkeys(volumes[0].node for volumes in self.copies.values())
            choices = " or ".join(f"{node.peer_id} ({node.name})" for node in peers)
            hint = f"set `peer` to {choices}; the volumes that are not there begin empty"
            return Reason("volume", f"no machine has all of its volumes: {spread}", path, hint=hint)
        for copy in self.list_copies_on(self.peer):
            if copy.missing_at:
                text = f"the files of the volume {format_volume_label(copy)} on {copy.node.name} are gone"
                delete = f"{DMS} volumes delete {copy.name} --id {copy.pk}"
                hint = f"restore them there, or begin with an empty volume: {delete}"
                return Reason("volume", text, path, hint=hint)
            if copy.disputed:
                text = f"several people used the volume {copy.name} on {copy.node.name}"
                hint = (
                    f"an administrator says whose it is ({DMS} volumes assign {copy.name} "
                    f"--id {copy.pk} --to PERSON); to begin with an empty one, {ELSEWHERE_HINT}"
                )
                return Reason("volume", text, path, hint=hint)
        return None

    def iter_left_behind(self, node: Node) -> Iterator[VolumeLeftBehind]:
        """Yield each volume whose last used copy is not on this node."""
        for last, *others in self.copies.values():
            if last.node_id != node.pk and last.pk:
                yield VolumeLeftBehind(
                    group=self.spec.name,
                    volume=last.name,
                    origin=last.node.name,
                    target=node.name,
                    has_older_copy=any(copy.node_id == node.pk for copy in others),
                    service=last.allocation_name,
                    path=last.destination,
                )


def format_volume_label(volume: Volume) -> str:
    """Return how a sentence names a volume: an unnamed one by its path."""
    return f"at {volume.destination} of {volume.allocation_name}" if volume.deployment_name else volume.name


def list_mounted_volume_names(ensemble: Ensemble, node: str) -> set[str]:
    """Return the names of the volumes that an ensemble node mounts."""
    allocations = [ensemble.allocations[name] for name in ensemble.nodes[node].allocations]
    return {
        name
        for allocation in allocations
        for volume in allocation.volumes
        if (name := resolve_volume_name(volume))
    }


def locate_volume_homes(
    owner: Identity,
    ensemble: Ensemble,
    deployment_name: str,
    key: str = "",
    predecessors: Collection[str] = (),
) -> dict[str, VolumeHomes]:
    """Return the place of each ensemble node of the owner's deployment `deployment_name` and the id `key`."""
    mounted = {name: list_mounted_volume_names(ensemble, name) for name in ensemble.nodes}
    wanted = set().union(*mounted.values())
    if not wanted and deployment_name not in _list_unnamed_volume_users(owner):
        return {name: VolumeHomes(spec, {}) for name, spec in ensemble.nodes.items()}
    unnamed = Q(deployment_name=deployment_name, allocation_name__in=list(ensemble.allocations))
    if key:
        # Deployments of one name that run side by side have unnamed volumes of their own. A successor takes them over.
        beside = list_unfinished_by_name(owner, deployment_name).exclude(pk__in=[key, *predecessors])
        unnamed &= ~Q(deployment_key__in=beside.values("pk"))
    candidates = Volume.objects.filter(Q(name__in=wanted) | unnamed, owner=owner, delete_wanted=False)
    candidates = candidates.filter(incoming_at=None)
    rows = list(candidates.select_related("node").order_by(F("mounted_at").desc(nulls_last=True), "pk"))
    rows += _build_pending_volumes(owner, wanted - {row.name for row in rows})
    places, further = {}, _list_spread_nodes(ensemble)
    starting = _load_starting_nodes(key) if key and rows else {}
    for name, spec in ensemble.nodes.items():
        copies: dict[str, list[Volume]] = {}
        for row in rows:
            if row.name in mounted[name] or (row.deployment_name and row.allocation_name in spec.allocations):
                copies.setdefault(format_volume_label(row), []).append(row)
        for volume, volumes in copies.items():
            if key and (had := [row for row in volumes if row.deployment_key == key]):
                copies[volume] = had
            elif sum(volume in names for names in mounted.values()) > 1:
                # Ensemble nodes that mount one name on different machines each return to their own copy.
                own = [row for row in volumes if row.last_allocation.partition("_")[2].startswith(f"{name}.")]
                own = own or _select_last_used_copy(key, name, volumes)
                copies[volume] = own or ([] if name in further else volumes)
        copies = {volume: volumes for volume, volumes in copies.items() if volumes}
        unnamed_of = {volumes[0].allocation_name for volumes in copies.values() if volumes[0].deployment_name}
        mounting = (
            allocation_name
            for allocation_name in spec.allocations
            if ensemble.allocations[allocation_name].volumes or allocation_name in unnamed_of
        )
        starting_on = (
            next(
                (starting[allocation_name] for allocation_name in mounting if allocation_name in starting),
                None,
            )
            if copies
            else None
        )
        places[name] = VolumeHomes(spec, copies, starting_on)
    return places


def _load_starting_nodes(key: str) -> dict[str, Node]:
    """Return the node of each allocation of a deployment that is told to run, and has not reported its start."""
    rows = Allocation.objects.filter(
        deployment=key, current=True, desired=states.Desired.RUN, status=Allocation.Status.PENDING
    )
    return {row.name: row.node for row in rows.select_related("node").defer("spec")}


@read_once
def _list_unnamed_volume_users(owner: Identity) -> frozenset[str]:
    """Return the names of the owner's deployments that have unnamed volumes."""
    return frozenset(Volume.objects.filter(owner=owner).order_by().values_list("deployment_name", flat=True))


def _list_spread_nodes(ensemble: Ensemble) -> set[str]:
    """Return the ensemble nodes that `spread` has made. Their volumes begin empty."""
    firsts = {copies[0].name for copies in group_by_service(ensemble).values()}
    return {name for name, node in ensemble.nodes.items() if firsts.isdisjoint(node.allocations)}


def _select_last_used_copy(key: str, node: str, volumes: Sequence[Volume]) -> list[Volume]:
    """Return the copy of a volume on the machine where an ensemble node ran last. Another may have used it since."""
    ran = Allocation.objects.filter(deployment=key, ensemble_node=node, started_at__isnull=False)
    last = ran.order_by("-round").values_list("node", flat=True).first() if key else None
    return [row for row in volumes if row.node_id == last]


def _build_pending_volumes(owner: Identity, names: set[str]) -> list[Volume]:
    """Return unsaved rows for the new volumes of allocations that are placed and have not started."""
    if not names:
        return []
    rows = Allocation.objects.filter(owner=owner, status=Allocation.Status.PENDING, desired__in=states.WANTED)
    mounted = rows.filter(spare=False).order_by("created_at").values_list("pk", "node", "spec__volume")
    coming = {
        (node_id, mount.src): key
        for key, node_id, documents in mounted
        for mount in deserialize_volumes(documents)
        if mount.src in names
    }
    nodes = Node.known.in_bulk({node_id for node_id, _ in coming})
    return [
        Volume(node=nodes[node_id], name=name, last_allocation=key) for (node_id, name), key in coming.items()
    ]


def pin_to_volume_homes(
    requested: RequestedEnsemble, places: Mapping[str, VolumeHomes], key: str = ""
) -> RequestedEnsemble:
    """Return the request in which each ensemble node asks only the node that has its volumes."""

    def pin_node(node: RequestedNode) -> RequestedNode:
        homes = places.get(node.name)
        if homes is None or not homes.copies:
            return node
        if problem := homes.find_problem():
            return replace(node, peer=NOWHERE, volume_reason=problem)
        home, now = homes.home, timezone.now()
        if homes.spec.restores and home is not None and is_node_gone(home, now):
            volumes = homes.filter_existing().list_copies_on(home.peer_id)
            if not (blocker := explain_blocked_recovery(key, node.name, home, volumes, now)):
                return replace(node, unfit=list_unfit_restore_nodes(key, node.name, volumes))
            text = f"its volumes are on the lost node {home.name}, and {blocker}"
            waits = Reason("volume", text, f"nodes.{node.name}.failure_recovery", hint=STRANDED_HINT)
            return node if node.peer else replace(node, peer=home.peer_id, volume_reason=waits)
        if node.peer or home is None or not (Peer.objects.exists() or Node.objects.count() > 1):
            return node
        # A node does not check the location of what is pinned to it.
        wrong = (
            next(iter(list_location_mismatches(home, node.name, node.location)), None) if home.site else None
        )
        reason = Reason(
            "volume",
            f"its volumes are on the machine {home.name}" + (f", but {wrong.message}" if wrong else ""),
            f"nodes.{node.name}.peer",
            hint=("" if wrong else f"wait for {home.name} (--queue); or ")
            + f"to begin with empty volumes, {ELSEWHERE_HINT}",
        )
        return replace(node, peer=NOWHERE if wrong else home.peer_id, volume_reason=reason)

    return replace(requested, nodes=tuple(map(pin_node, requested.nodes)))


def may_leave_volumes(deployment: Deployment, homes: VolumeHomes) -> bool:
    """Say whether `failure_recovery: redeploy` takes an ensemble node away: its node is lost, or has declined it."""
    if not homes.spec.redeploys or homes.spec.restores or homes.spec.peer or not homes.copies:
        return False
    home = homes.home
    lost = deployment.parts.exclude(lost_at=None)
    if home is not None and home.site and lost.filter(site=home.site).exists():
        return True
    if deployment.status != states.UPDATING or deployment.running_at is None or deployment.update_id:
        return False
    # `updated_at` is the time at which the redeployment began.
    requests = BidRequest.objects.filter(deployment=deployment, created_at__gt=deployment.updated_at)
    return home is None or (not home.site and is_node_worker_lost(home, timezone.now())) or requests.exists()


def record_volumes_left_behind(
    deployment: Deployment, ensemble: Ensemble, rows: QuerySet[Allocation]
) -> None:
    """Say on the timeline which volumes these new instances leave behind on other nodes."""
    places = locate_volume_homes(
        deployment.owner, ensemble, deployment.name, deployment.pk, deployment.predecessors
    )
    if not any(homes.copies for homes in places.values()):
        return
    nodes = {row.ensemble_node: row.node for row in rows.select_related("node")}
    for name, node in nodes.items():
        for event in places[name].iter_left_behind(node):
            record_timeline_event(deployment, EventKind.NOTICE, event, left_behind=True)
