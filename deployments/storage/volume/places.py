"""Where the volumes of an ensemble are, on this site and on others, and what follows for its placement.

An ensemble node asks only the node that has its volumes, because a database would begin empty elsewhere. Only `peer`
in the ensemble and `failure_recovery: redeploy` take it away from them, and the timeline then says what stayed behind.
With `failure_recovery: restore` it leaves a lost node if backups can take the place of its volumes.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from django.db.models import F, Q
from django.utils import timezone

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Reason
from capabilities.rules.snapshot import read_once
from deployments.models import Allocation, BidRequest, Deployment
from deployments.placement.bids.rules.request import Requested, RequestedNode
from deployments.placement.bids.services.bidding import location_reasons
from deployments.placement.bids.services.predecessors import claimant_of
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.services.timeline import record
from deployments.spec.ensemble.copies import services_of
from deployments.spec.ensemble.document import volumes_of
from deployments.spec.ensemble.model import Ensemble, NodeSpec
from deployments.storage.recovery.selectors import is_gone, unfit_nodes, why_stranded
from deployments.storage.volume.remote.selectors import name_of
from deployments.storage.volume.services import unfinished_called
from node.models import Node, Peer, Volume
from node.workers.selectors import is_node_worker_lost

# No node has this peer id, so a request with it gets no bid.
NOWHERE: Final = "nowhere"
ELSEWHERE: Final = "name another node with `peer`, or give the volume another name"
STRANDED: Final = (
    "wait for that node; or to begin with empty volumes, name another with `peer` in place of `restore`"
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
        for listed in self.copies.values():
            for copy in listed:
                if len(self.on(copy.node.peer_id)) == len(self.copies):
                    return copy.node
        return None

    @property
    def peer(self) -> str:
        """The peer id of the node on which it runs; empty if it has no volumes, or no node has all."""
        return self.spec.peer or (home.peer_id if (home := self.home) else "")

    def on(self, peer_id: str) -> list[Volume]:
        """Return the copies on one node."""
        return [copy for listed in self.copies.values() for copy in listed if copy.node.peer_id == peer_id]

    def existing(self, but: Collection[int | None] = ()) -> VolumeHomes:
        """Return it without the volumes that have yet to begin, and without those with these ids."""
        copies = {
            name: [copy for copy in listed if copy.pk and copy.pk not in but]
            for name, listed in self.copies.items()
        }
        return replace(self, copies={name: listed for name, listed in copies.items() if listed})

    def fault(self) -> Reason | None:
        """Return why it cannot run anywhere until somebody decides."""
        path = f"nodes.{self.spec.name}"
        if self.copies and not self.peer:
            spread = ", ".join(f"{shown(one[0])} on {one[0].node.name}" for one in self.copies.values())
            peers = dict.fromkeys(one[0].node for one in self.copies.values())
            choices = " or ".join(f"{node.peer_id} ({node.name})" for node in peers)
            hint = f"set `peer` to {choices}; the volumes that are not there begin empty"
            return Reason("volume", f"no node has all of its volumes: {spread}", path, hint=hint)
        for copy in self.on(self.peer):
            if copy.missing_at:
                text = f"the files of the volume {shown(copy)} on {copy.node.name} are gone"
                delete = f"{DMS} volume delete {copy.name} --id {copy.pk}"
                hint = f"restore them there, or begin with an empty volume: {delete}"
                return Reason("volume", text, path, hint=hint)
            if copy.disputed:
                text = f"several people used the volume {copy.name} on {copy.node.name}"
                hint = (
                    f"an administrator says whose it is ({DMS} volume assign {copy.name} --id {copy.pk} --to PERSON); "
                    f"to begin with an empty one, {ELSEWHERE}"
                )
                return Reason("volume", text, path, hint=hint)
        return None

    def left_behind(self, node: Node) -> Iterator[str]:
        """Yield a sentence for each volume whose last used copy is not on this node."""
        for last, *others in self.copies.values():
            if last.node_id != node.pk and last.pk:
                older = any(copy.node_id == node.pk for copy in others)
                begins = "uses an older copy of it" if older else "begins with an empty one"
                yield (
                    f"the volume {shown(last)} stays behind on {last.node.name}; "
                    f"on {node.name}, {self.spec.name} {begins}"
                )


def shown(volume: Volume) -> str:
    """Return how a sentence names a volume: an unnamed one by its path."""
    return f"at {volume.destination} of {volume.allocation_name}" if volume.deployment_name else volume.name


def names_mounted(ensemble: Ensemble, node: str) -> set[str]:
    """Return the names of the volumes that an ensemble node mounts."""
    allocations = [ensemble.allocations[name] for name in ensemble.nodes[node].allocations]
    return {name for one in allocations for volume in one.volumes if (name := name_of(volume))}


def places_of(
    owner: Identity, ensemble: Ensemble, called: str, key: str = "", predecessors: Collection[str] = ()
) -> dict[str, VolumeHomes]:
    """Return the place of each ensemble node of the owner's deployment with the name `called` and the id `key`."""
    mounted = {name: names_mounted(ensemble, name) for name in ensemble.nodes}
    wanted = set().union(*mounted.values())
    if not wanted and called not in _with_unnamed_volumes(owner):
        return {name: VolumeHomes(spec, {}) for name, spec in ensemble.nodes.items()}
    unnamed = Q(deployment_name=called, allocation_name__in=list(ensemble.allocations))
    if key:
        # Deployments of one name that run side by side have unnamed volumes of their own. A successor takes them over.
        beside = unfinished_called(owner, called).exclude(pk__in=[key, *predecessors])
        unnamed &= ~Q(deployment_key__in=beside.values("pk"))
    found = Volume.objects.filter(Q(name__in=wanted) | unnamed, owner=owner, delete_wanted=False)
    found = found.filter(incoming_at=None)
    rows = list(found.select_related("node").order_by(F("mounted_at").desc(nulls_last=True), "pk"))
    rows += _about_to_begin(owner, wanted - {row.name for row in rows})
    places, further = {}, _further_copies(ensemble)
    starting = _starting(key) if key and rows else {}
    for name, spec in ensemble.nodes.items():
        copies: dict[str, list[Volume]] = {}
        for row in rows:
            if row.name in mounted[name] or (row.deployment_name and row.allocation_name in spec.allocations):
                copies.setdefault(shown(row), []).append(row)
        for volume, listed in copies.items():
            if key and (had := [row for row in listed if row.deployment_key == key]):
                copies[volume] = had
            elif sum(volume in names for names in mounted.values()) > 1:
                # Ensemble nodes that mount one name on different machines each return to their own copy.
                own = [row for row in listed if row.last_allocation.partition("_")[2].startswith(f"{name}.")]
                own = own or _shared_before(key, name, listed)
                copies[volume] = own or ([] if name in further else listed)
        copies = {volume: listed for volume, listed in copies.items() if listed}
        unnamed_of = {listed[0].allocation_name for listed in copies.values() if listed[0].deployment_name}
        mounting = (one for one in spec.allocations if ensemble.allocations[one].volumes or one in unnamed_of)
        starting_on = next((starting[one] for one in mounting if one in starting), None) if copies else None
        places[name] = VolumeHomes(spec, copies, starting_on)
    return places


def _starting(key: str) -> dict[str, Node]:
    """Return the node of each allocation of a deployment that is told to run, and has not reported its start."""
    rows = Allocation.objects.filter(
        deployment=key, current=True, desired=states.Desired.RUN, status=Allocation.Status.PENDING
    )
    return {row.name: row.node for row in rows.select_related("node").defer("spec")}


@read_once
def _with_unnamed_volumes(owner: Identity) -> frozenset[str]:
    """Return the names of the owner's deployments that have unnamed volumes."""
    return frozenset(Volume.objects.filter(owner=owner).order_by().values_list("deployment_name", flat=True))


def _further_copies(ensemble: Ensemble) -> set[str]:
    """Return the ensemble nodes that `spread` has made. Their volumes begin empty."""
    firsts = {copies[0].name for copies in services_of(ensemble).values()}
    return {name for name, node in ensemble.nodes.items() if firsts.isdisjoint(node.allocations)}


def _shared_before(key: str, node: str, listed: Sequence[Volume]) -> list[Volume]:
    """Return the copy of a volume on the machine where an ensemble node ran last. Another may have used it since."""
    ran = Allocation.objects.filter(deployment=key, ensemble_node=node, started_at__isnull=False)
    last = ran.order_by("-round").values_list("node", flat=True).first() if key else None
    return [row for row in listed if row.node_id == last]


def _about_to_begin(owner: Identity, names: set[str]) -> list[Volume]:
    """Return unsaved rows for the new volumes of allocations that are placed and have not started."""
    if not names:
        return []
    rows = Allocation.objects.filter(owner=owner, status=Allocation.Status.PENDING, desired__in=states.WANTED)
    mounted = rows.filter(spare=False).order_by("created_at").values_list("pk", "node", "spec__volume")
    coming = {
        (node_id, one.src): key
        for key, node_id, listed in mounted
        for one in volumes_of(listed)
        if one.src in names
    }
    nodes = Node.known.in_bulk({node_id for node_id, _ in coming})
    return [
        Volume(node=nodes[node_id], name=name, last_allocation=key) for (node_id, name), key in coming.items()
    ]


def request_for(owner: Identity, ensemble: Ensemble, called: str) -> Requested:
    """Return the bid request for an ensemble that would be the owner's deployment with the name `called`."""
    return _held(Requested.of(ensemble), places_of(owner, ensemble, called))


def request_of(deployment: Deployment, ensemble: Ensemble, names: Sequence[str] | None = None) -> Requested:
    """Return the bid request for a deployment, or for its ensemble nodes with these names."""
    places = places_of(deployment.owner, ensemble, deployment.name, deployment.pk, deployment.predecessors)
    update = deployment.updates.filter(pk=deployment.update_id).first() if deployment.update_id else None
    moving = update.origins if update else {}  # their volumes come along
    held = {
        name: one for name, one in places.items() if name not in moving and not _may_leave(deployment, one)
    }
    return _held(
        replace(Requested.of(ensemble, names), claimant=claimant_of(deployment)), held, deployment.pk
    )


def _held(asked: Requested, places: Mapping[str, VolumeHomes], key: str = "") -> Requested:
    def at_home(node: RequestedNode) -> RequestedNode:
        place = places.get(node.name)
        if place is None or not place.copies:
            return node
        if fault := place.fault():
            return replace(node, peer=NOWHERE, volume_reason=fault)
        home, now = place.home, timezone.now()
        if place.spec.restores and home is not None and is_gone(home, now):
            volumes = place.existing().on(home.peer_id)
            if not (why := why_stranded(key, node.name, home, volumes, now)):
                return replace(node, unfit=unfit_nodes(key, node.name, volumes))
            text = f"its volumes are on the lost node {home.name}, and {why}"
            waits = Reason("volume", text, f"nodes.{node.name}.failure_recovery", hint=STRANDED)
            return node if node.peer else replace(node, peer=home.peer_id, volume_reason=waits)
        if node.peer or home is None or not (Peer.objects.exists() or Node.objects.count() > 1):
            return node
        # A node does not check the location of what is pinned to it.
        wrong = next(iter(location_reasons(home, node.name, node.location)), None) if home.site else None
        reason = Reason(
            "volume",
            f"its volumes are on the node {home.name}" + (f", but {wrong.message}" if wrong else ""),
            f"nodes.{node.name}.peer",
            hint=("" if wrong else f"wait for {home.name} (--queue); or ")
            + f"to begin with empty volumes, {ELSEWHERE}",
        )
        return replace(node, peer=NOWHERE if wrong else home.peer_id, volume_reason=reason)

    return replace(asked, nodes=tuple(map(at_home, asked.nodes)))


def _may_leave(deployment: Deployment, place: VolumeHomes) -> bool:
    """Say whether `failure_recovery: redeploy` takes an ensemble node away: its node is lost, or has declined it."""
    if not place.spec.redeploys or place.spec.restores or place.spec.peer or not place.copies:
        return False
    home = place.home
    lost = deployment.parts.exclude(lost_at=None)
    if home is not None and home.site and lost.filter(site=home.site).exists():
        return True
    if deployment.status != states.UPDATING or deployment.running_at is None or deployment.update_id:
        return False
    # `updated_at` is the time at which the redeployment began.
    asked = BidRequest.objects.filter(deployment=deployment, created_at__gt=deployment.updated_at)
    return home is None or (not home.site and is_node_worker_lost(home, timezone.now())) or asked.exists()


def note_left_behind(deployment: Deployment, ensemble: Ensemble, nodes: Mapping[str, Node]) -> None:
    """Say on the timeline which volumes the ensemble nodes leave behind as they come to these nodes."""
    places = places_of(deployment.owner, ensemble, deployment.name, deployment.pk, deployment.predecessors)
    for name, node in nodes.items():
        for text in places[name].left_behind(node):
            record(deployment, EventKind.NOTICE, text, left_behind=True)
