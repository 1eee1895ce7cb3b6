"""Queries for the rights to datasets, and for their copies. A right is that to a row, never that to a digest."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from uuid import UUID

from django.db.models import Q, QuerySet

from capabilities.models import Identity
from capabilities.people.naming import describe_owner, filter_by_owned_name, make_owner_key
from capabilities.people.services import list_team_ids
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.services import can_see_all_deployments
from deployments.models import Allocation, Dataset, DatasetCopy, DatasetVersion
from deployments.rules.references import NO_OWNERS, NameOwners
from deployments.rules.states import ALLOCATION_TERMINAL
from deployments.spec.ensemble.model import AllocationSpec, Ensemble
from deployments.spec.ensemble.workload.files import File
from deployments.spec.ensemble.workload.model import Workload
from node.hosts.selectors import get_leader_node
from node.machine.rules.quantities import format_byte_size

State = DatasetVersion.State


def mountable_by(identity: Identity) -> QuerySet[Dataset]:
    """Return the datasets that an identity may mount. Another site is nobody of this one."""
    shared = Q(for_site=True) | Q(team__in=list_team_ids(identity))
    return Dataset.objects.filter(
        Q(owner=identity) | (Q() if identity.kind == Identity.Kind.PEER else shared)
    )


def datasets_visible_to(identity: Identity) -> QuerySet[Dataset]:
    """Return the datasets with versions that an identity may see: those that it may mount, or all."""
    rows = Dataset.objects.all() if can_see_all_deployments(identity) else mountable_by(identity)
    listed = DatasetVersion.objects.exclude(state=State.WITHDRAWN).values("dataset")
    return rows.filter(pk__in=listed).select_related("owner", "team__organisation")


def versions_visible_to(identity: Identity) -> QuerySet[DatasetVersion]:
    """Return their versions, the newest first."""
    rows = DatasetVersion.objects.filter(dataset__in=datasets_visible_to(identity)).exclude(
        state=State.WITHDRAWN
    )
    rows = rows.select_related("dataset__owner", "dataset__team__organisation")
    return rows.order_by("dataset__name", "dataset", "-number")


def dataset_get(rows: QuerySet[Dataset], identity: Identity, name: str, stored_owner: str = "") -> Dataset:
    """Return the one of these datasets that `NAME` or `OWNER/NAME` means. A withdrawn own one still has its name."""
    if not stored_owner and identity.datasets.filter(name=name).exists():
        stored_owner = make_owner_key(identity)
    if dataset := filter_by_owned_name(
        rows, identity, name, what="datasets", stored_owner=stored_owner
    ).first():
        return dataset
    if not stored_owner or "/" in name:
        raise _unavailable(name)
    refusal = _unavailable(f"{describe_owner(stored_owner)}/{name}")
    refusal.hint += "; write OWNER/NAME for that of somebody else"
    raise refusal


def get_mountable_dataset(owner: Identity, name: str, stored_owner: str = "") -> Dataset:
    """Return the dataset that a name in the owner's ensemble means. Raise Refusal unless a version of it is ready."""
    ready = Dataset.objects.filter(pk__in=_ready_for(owner).values("dataset"))
    return dataset_get(ready, owner, name, stored_owner)


def _unavailable(name: str) -> Refusal:
    text = f"the dataset {name} does not exist, has failed, is withdrawn, or is not published to you"
    return Refusal(
        "dataset_missing", text, status=404, hint=f"{DMS} volume datasets lists those that you may mount"
    )


def _ready_for(owner: Identity) -> QuerySet[DatasetVersion]:
    return DatasetVersion.objects.filter(dataset__in=mountable_by(owner), state=State.READY)


def mounts_in(specs: Iterable[AllocationSpec]) -> Iterator[File]:
    """Yield the mounts of datasets."""
    return (file for spec in specs for file in spec.workload.datasets)


def _digest_of(owner: Identity, file: File, name_owners: NameOwners = NO_OWNERS) -> str:
    """Return the digest that a mount has, or that its name means now."""
    if file.digest or not file.dataset:
        return file.digest
    name, _, number = file.dataset.partition("@")
    dataset = get_mountable_dataset(owner, name, name_owners.datasets.get(name, ""))
    versions = _ready_for(owner).filter(Q(number=number) if number else Q(), dataset=dataset)
    if (version := versions.order_by("-number").first()) is None:
        raise _unavailable(file.dataset)
    return version.digest


def with_datasets(owner: Identity, ensemble: Ensemble, name_owners: NameOwners) -> Ensemble:
    """Return the ensemble with the digest of each dataset, so that it keeps these versions."""

    def pinned(spec: AllocationSpec) -> AllocationSpec:
        files = (replace(file, digest=_digest_of(owner, file, name_owners)) for file in spec.workload.files)
        return replace(spec, workload=replace(spec.workload, files=tuple(files)))

    if not any(mounts_in(ensemble.allocations.values())):
        return ensemble
    return replace(ensemble, allocations={name: pinned(spec) for name, spec in ensemble.allocations.items()})


def demand_datasets(owner: Identity, ensemble: Ensemble) -> None:
    """Raise Refusal unless the owner may mount all versions that the ensemble has."""
    for file in mounts_in(ensemble.allocations.values()):
        if not _ready_for(owner).filter(digest=_digest_of(owner, file)).exists():
            raise _unavailable(file.dataset)


def staying_here(owner: Identity, ensemble: Ensemble) -> str:
    """Return the name of a dataset of the ensemble that must not go to lent machines, or ""."""
    for file in mounts_in(ensemble.allocations.values()):
        with suppress(Refusal):  # the gate refuses one that does not exist
            if not may_travel(owner, _digest_of(owner, file)):
                return file.dataset
    return ""


def may_travel(owner: Identity, digest: str) -> bool:
    """Say whether another site may get a version for the work of this owner."""
    return _ready_for(owner).filter(digest=digest, dataset__lent_machines=True).exists()


def digests_mounted(node_id: UUID | None = None) -> set[str]:
    """Return the versions that unfinished allocations mount, on one node or on any."""
    rows = Allocation.objects.filter(Q(node=node_id) if node_id else Q()).exclude(
        status__in=ALLOCATION_TERMINAL
    )
    listed = rows.filter(spec__execution__params__has_key="files").values_list(
        "spec__execution__params", flat=True
    )
    return {file.digest for params in listed for file in Workload.of(params).datasets}


class Travel:
    """The data that would have to travel for an ensemble. Without datasets it asks the database nothing."""

    def __init__(self, ensemble: Ensemble) -> None:
        self._mounts = {
            name: list(mounts_in(ensemble.allocations[one] for one in node.allocations))
            for name, node in ensemble.nodes.items()
        }
        self._sizes: dict[str, int] = {}
        self._present: set[tuple[UUID, str]] = set()
        if digests := {file.digest for files in self._mounts.values() for file in files}:
            self._sizes = dict(
                DatasetVersion.objects.filter(digest__in=digests).values_list("digest", "size_bytes")
            )
            copies = DatasetCopy.objects.filter(site="", digest__in=digests).values_list("node", "digest")
            self._present = {*copies, *((get_leader_node().pk, digest) for digest in digests)}

    def _lacking(self, name: str, node_id: UUID) -> list[File]:
        return [file for file in self._mounts.get(name, ()) if (node_id, file.digest) not in self._present]

    def _bytes(self, files: Iterable[File]) -> int:
        return sum(self._sizes.get(file.digest, 0) for file in files)

    def fraction(self, name: str, node_id: UUID) -> float:
        """Return the part of the data of an ensemble node that a machine lacks."""
        return self._bytes(self._lacking(name, node_id)) / max(1, self._bytes(self._mounts.get(name, ())))

    def sentences(self, name: str, node_id: UUID, machine: str) -> list[str]:
        """Return what a plan says about the datasets of an ensemble node on a machine."""
        lacking = self._lacking(name, node_id)
        return [
            f"the dataset {file.dataset} ({format_byte_size(self._bytes([file]))}) "
            + (f"has to travel to {machine}" if file in lacking else f"is on {machine} already")
            for file in self._mounts.get(name, ())
        ]
