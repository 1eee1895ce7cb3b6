"""Tells a person about the volumes of an ensemble before it starts: which exist, where, and which are new."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from difflib import get_close_matches

from capabilities.models import Identity
from capabilities.rules.statements import Statement
from deployments.ensemble.model import Ensemble
from deployments.formats.answers import NamedVolume
from deployments.volumes.homes import VolumeHomes, list_mounted_volume_names, locate_volume_homes
from deployments.volumes.services import is_named_volume
from deployments.volumes.statements import (
    VolumeExists,
    VolumeFilesGone,
    VolumeNew,
    VolumeNewOnPeer,
    VolumeUnclaimed,
)
from deployments.worker_interfaces import WORKER_INTERFACES
from node.models import Volume

SIMILAR = 0.75  # the ratio of difflib: allows one wrong letter in a name of six, and more in longer names


@dataclass(frozen=True, slots=True)
class VolumeDescription:
    """A volume of an ensemble, and whether the deployment finds its files.

    `similar`: for a new one, an existing volume with a similar name. `special_case` says more than these.
    """

    name: str
    exists: bool
    similar: str = ""
    special_case: Statement | None = None

    @property
    def statement(self) -> Statement:
        """The event that tells people about the volume."""
        if self.special_case:
            return self.special_case
        return VolumeExists(self.name) if self.exists else VolumeNew(self.name, self.similar)

    @property
    def sentence(self) -> str:
        """The sentence of its statement."""
        return self.statement.describe()

    @property
    def note(self) -> str:
        """The sentence of its special case, if it has one."""
        return self.sentence if self.special_case else ""

    def document(self) -> NamedVolume:
        """Return it as a JSON object."""
        document: NamedVolume = {"name": self.name, "exists": self.exists, "similar": self.similar}
        return document | {"note": self.note} if self.note else document


def describe_volumes(
    owner: Identity, ensemble: Ensemble, deployment_name: str = ""
) -> list[VolumeDescription]:
    """Return each volume that the ensemble mounts by name, for the owner's deployment `deployment_name`."""
    formerly = {
        volume.src: volume.formerly
        for spec in ensemble.allocations.values()
        for volume in spec.volumes
        if is_named_volume(volume)
    }
    if not formerly:
        return []
    places, existing_names = (
        locate_volume_homes(owner, ensemble, deployment_name),
        list_existing_volume_names(owner),
    )
    descriptions = []
    for name in sorted(formerly):
        users = [homes for node, homes in places.items() if name in list_mounted_volume_names(ensemble, node)]
        existing = [
            _describe_existing(name, homes)
            for homes in users
            if any(copy.pk for copy in homes.copies.get(name, ()))
        ]
        if existing:
            descriptions.append(min(existing, key=lambda description: description.exists))
        elif name in existing_names:
            descriptions.append(VolumeDescription(name, True))
        else:
            descriptions.append(_describe_new(name, formerly[name], existing_names - formerly.keys()))
    return descriptions


def list_existing_volume_names(owner: Identity) -> set[str]:
    """Return the names of the owner's volumes, also of folders on this machine that have no row yet."""
    rows = list(Volume.objects.filter(owner=owner).values_list("name", "delete_wanted"))
    folders = set(WORKER_INTERFACES.volumes(owner.did) if WORKER_INTERFACES.volumes is not None else ())
    return folders - {name for name, _ in rows} | {name for name, deleted in rows if not deleted}


def _describe_existing(name: str, homes: VolumeHomes) -> VolumeDescription:
    last = homes.copies[name][0]
    used = next(
        (copy for copy in homes.list_copies_on(homes.peer or last.node.peer_id) if copy.name == name), None
    )
    if used is None:
        return VolumeDescription(name, False, special_case=VolumeNewOnPeer(name, last.node.name))
    if used.missing_at:
        return VolumeDescription(name, False, special_case=VolumeFilesGone(name, used.node.name))
    if used != last:
        return VolumeDescription(name, True, special_case=VolumeExists(name, used.node.name, last.node.name))
    if used.node.site:
        return VolumeDescription(name, True, special_case=VolumeExists(name, used.node.name))
    return VolumeDescription(name, True)


def _describe_new(name: str, formerly: Sequence[str], others: Collection[str]) -> VolumeDescription:
    unclaimed = Volume.objects.filter(owner=None, name=name, delete_wanted=False).exclude(node__site="")
    if orphan := unclaimed.select_related("node").first():
        return VolumeDescription(name, False, special_case=VolumeUnclaimed(name, orphan.node.name))
    near = [item for item in formerly if item in others] + get_close_matches(name, sorted(others), 1, SIMILAR)
    return VolumeDescription(name, False, near[0] if near else "")
