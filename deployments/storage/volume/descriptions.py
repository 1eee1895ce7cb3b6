"""Tells a person about the volumes of an ensemble before it starts: which exist, where, and which are new."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from difflib import get_close_matches

from capabilities.models import Identity
from capabilities.rules.product import DMS
from deployments.access.worker_interfaces import WORKER_INTERFACES
from deployments.spec.ensemble.model import Ensemble
from deployments.spec.formats.answers import NamedVolume
from deployments.storage.volume.homes import VolumeHomes, list_mounted_volume_names, locate_volume_homes
from deployments.storage.volume.services import is_named_volume
from node.models import Volume

SIMILAR = 0.75  # the ratio of difflib: allows one wrong letter in a name of six, and more in longer names


@dataclass(frozen=True, slots=True)
class VolumeDescription:
    """A volume of an ensemble, and whether the deployment finds its files.

    `similar`: for a new one, an existing volume with a similar name. `note`: a sentence that says more than these.
    """

    name: str
    exists: bool
    similar: str = ""
    note: str = ""

    @property
    def sentence(self) -> str:
        """The sentence that people see about it."""
        if self.note:
            return self.note
        if self.exists:
            return f"volume {self.name} exists already"
        return f"volume {self.name} is new" + (f"; {self.similar} exists already" if self.similar else "")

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
        text = f"volume {name} is new on the node that `peer` names; the one on {last.node.name} stays there"
        return VolumeDescription(name, False, note=text)
    if used.missing_at:
        return VolumeDescription(
            name, False, note=f"the files of the volume {name} on {used.node.name} are gone"
        )
    where = f"volume {name} exists already on {used.node.name}"
    if used != last:
        return VolumeDescription(name, True, note=f"{where}; the one on {last.node.name} was used later")
    return VolumeDescription(name, True, note=where if used.node.site else "")


def _describe_new(name: str, formerly: Sequence[str], others: Collection[str]) -> VolumeDescription:
    unclaimed = Volume.objects.filter(owner=None, name=name, delete_wanted=False).exclude(node__site="")
    if orphan := unclaimed.select_related("node").first():
        text = (
            f"volume {name} is new; {orphan.node.name} has one of that name whose owner is unknown, "
            f"and an administrator can give it to you: {DMS} volumes assign"
        )
        return VolumeDescription(name, False, note=text)
    near = [item for item in formerly if item in others] + get_close_matches(name, sorted(others), 1, SIMILAR)
    return VolumeDescription(name, False, near[0] if near else "")
