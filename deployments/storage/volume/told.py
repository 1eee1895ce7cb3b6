"""Tells a person about the volumes of an ensemble before it starts: which exist, where, and which are new."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from difflib import get_close_matches

from capabilities.models import Identity
from capabilities.rules.product import DMS
from deployments.outside import OUTSIDE
from deployments.spec.ensemble.model import Ensemble
from deployments.spec.formats.answers import NamedVolume
from deployments.storage.volume.places import VolumeHomes, names_mounted, places_of
from deployments.storage.volume.services import is_named
from node.models import Volume

SIMILAR = 0.75  # the ratio of difflib: allows one wrong letter in a name of six, and more in longer names


@dataclass(frozen=True, slots=True)
class Told:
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
        told: NamedVolume = {"name": self.name, "exists": self.exists, "similar": self.similar}
        return told | {"note": self.note} if self.note else told


def volumes_told(owner: Identity, ensemble: Ensemble, called: str = "") -> list[Told]:
    """Return each volume that the ensemble mounts by name, for the owner's deployment with the name `called`."""
    formerly = {
        volume.src: volume.formerly
        for spec in ensemble.allocations.values()
        for volume in spec.volumes
        if is_named(volume)
    }
    if not formerly:
        return []
    places, there = places_of(owner, ensemble, called), names_there(owner)
    found = []
    for name in sorted(formerly):
        users = [place for node, place in places.items() if name in names_mounted(ensemble, node)]
        known = [_known(name, place) for place in users if any(one.pk for one in place.copies.get(name, ()))]
        if known:
            found.append(min(known, key=lambda told: told.exists))
        elif name in there:
            found.append(Told(name, True))
        else:
            found.append(_new(name, formerly[name], there - formerly.keys()))
    return found


def names_there(owner: Identity) -> set[str]:
    """Return the names of the owner's volumes, also of folders on this machine that have no row yet."""
    rows = list(Volume.objects.filter(owner=owner).values_list("name", "delete_wanted"))
    folders = set(OUTSIDE.volumes(owner.did) if OUTSIDE.volumes is not None else ())
    return folders - {name for name, _ in rows} | {name for name, deleted in rows if not deleted}


def _known(name: str, place: VolumeHomes) -> Told:
    last = place.copies[name][0]
    used = next((copy for copy in place.on(place.peer or last.node.peer_id) if copy.name == name), None)
    if used is None:
        text = f"volume {name} is new on the node that `peer` names; the one on {last.node.name} stays there"
        return Told(name, False, note=text)
    if used.missing_at:
        return Told(name, False, note=f"the files of the volume {name} on {used.node.name} are gone")
    where = f"volume {name} exists already on {used.node.name}"
    if used != last:
        return Told(name, True, note=f"{where}; the one on {last.node.name} was used later")
    return Told(name, True, note=where if used.node.site else "")


def _new(name: str, formerly: Sequence[str], others: Collection[str]) -> Told:
    unclaimed = Volume.objects.filter(owner=None, name=name, delete_wanted=False).exclude(node__site="")
    if found := unclaimed.select_related("node").first():
        text = (
            f"volume {name} is new; {found.node.name} has one of that name whose owner is unknown, "
            f"and an administrator can give it to you: {DMS} volume assign"
        )
        return Told(name, False, note=text)
    near = [item for item in formerly if item in others] + get_close_matches(name, sorted(others), 1, SIMILAR)
    return Told(name, False, near[0] if near else "")
