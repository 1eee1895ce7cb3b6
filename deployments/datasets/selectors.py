"""Queries for the rights to datasets, and for their copies. A right is that to a row, never that to a digest."""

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
from deployments.ensemble.model import AllocationSpec, Ensemble
from deployments.ensemble.workload.files import FileSpec
from deployments.ensemble.workload.model import Workload
from deployments.models import Allocation, Dataset, DatasetCopy, DatasetVersion
from deployments.rules.references import NO_OWNERS, NameOwners
from deployments.rules.states import ALLOCATION_TERMINAL
from deployments.uploads.locality import find_kept_project
from node.hosts.selectors import get_leader_node
from node.machines.rules.quantities import format_byte_size

State = DatasetVersion.State


def list_mountable_datasets(identity: Identity) -> QuerySet[Dataset]:
    """Return the datasets that an identity may mount. A guest is nobody of this site."""
    shared = Q(for_site=True) | Q(team__in=list_team_ids(identity))
    return Dataset.objects.filter(Q(owner=identity) | (Q() if identity.is_guest else shared))


def datasets_visible_to(identity: Identity) -> QuerySet[Dataset]:
    """Return the datasets with versions that an identity may see: those that it may mount, or all."""
    rows = Dataset.objects.all() if can_see_all_deployments(identity) else list_mountable_datasets(identity)
    with_versions = DatasetVersion.objects.exclude(state=State.WITHDRAWN).values("dataset")
    return rows.filter(pk__in=with_versions).select_related("owner", "team__organisation")


def versions_visible_to(identity: Identity) -> QuerySet[DatasetVersion]:
    """Return their versions, the newest first."""
    rows = DatasetVersion.objects.filter(dataset__in=datasets_visible_to(identity)).exclude(
        state=State.WITHDRAWN
    )
    rows = rows.select_related("dataset__owner", "dataset__team__organisation")
    return rows.order_by("dataset__name", "dataset", "-number")


def resolve_dataset_name(
    rows: QuerySet[Dataset], identity: Identity, name: str, stored_owner: str = ""
) -> Dataset:
    """Return the one of these datasets that `NAME` or `OWNER/NAME` means. A withdrawn own one still has its name."""
    if not stored_owner and identity.datasets.filter(name=name).exists():
        stored_owner = make_owner_key(identity)
    if dataset := filter_by_owned_name(
        rows, identity, name, what="datasets", stored_owner=stored_owner
    ).first():
        return dataset
    if not stored_owner or "/" in name:
        raise _build_missing_refusal(name)
    refusal = _build_missing_refusal(f"{describe_owner(stored_owner)}/{name}")
    refusal.hint += "; write OWNER/NAME for that of somebody else"
    raise refusal


def get_mountable_dataset(owner: Identity, name: str, stored_owner: str = "") -> Dataset:
    """Return the dataset that a name in the owner's ensemble means. Raise Refusal unless a version of it is ready."""
    ready = Dataset.objects.filter(pk__in=_query_ready_versions(owner).values("dataset"))
    return resolve_dataset_name(ready, owner, name, stored_owner)


def _build_missing_refusal(name: str) -> Refusal:
    text = f"the dataset {name} does not exist, has failed, is withdrawn, or is not published to you"
    return Refusal(
        "dataset_missing", text, status=404, hint=f"{DMS} volumes datasets lists those that you may mount"
    )


def _query_ready_versions(owner: Identity) -> QuerySet[DatasetVersion]:
    return DatasetVersion.objects.filter(dataset__in=list_mountable_datasets(owner), state=State.READY)


def iter_dataset_mounts(specs: Iterable[AllocationSpec]) -> Iterator[FileSpec]:
    """Yield the mounts of datasets."""
    return (file for spec in specs for file in spec.workload.datasets)


def _resolve_digest(owner: Identity, file: FileSpec, name_owners: NameOwners = NO_OWNERS) -> str:
    """Return the digest that a mount has, or that its name means now."""
    if file.digest or not file.dataset:
        return file.digest
    name, _, number = file.dataset.partition("@")
    dataset = get_mountable_dataset(owner, name, name_owners.datasets.get(name, ""))
    versions = _query_ready_versions(owner).filter(Q(number=number) if number else Q(), dataset=dataset)
    if (version := versions.order_by("-number").first()) is None:
        raise _build_missing_refusal(file.dataset)
    return version.digest


def pin_dataset_versions(owner: Identity, ensemble: Ensemble, name_owners: NameOwners) -> Ensemble:
    """Return the ensemble with the digest of each dataset, so that it keeps these versions."""

    def pin_digests(spec: AllocationSpec) -> AllocationSpec:
        files = (
            replace(file, digest=_resolve_digest(owner, file, name_owners)) for file in spec.workload.files
        )
        return replace(spec, workload=replace(spec.workload, files=tuple(files)))

    if not any(iter_dataset_mounts(ensemble.allocations.values())):
        return ensemble
    return replace(
        ensemble, allocations={name: pin_digests(spec) for name, spec in ensemble.allocations.items()}
    )


def require_mountable_datasets(owner: Identity, ensemble: Ensemble) -> None:
    """Raise Refusal unless the owner may mount all versions that the ensemble has."""
    for file in iter_dataset_mounts(ensemble.allocations.values()):
        if not _query_ready_versions(owner).filter(digest=_resolve_digest(owner, file)).exists():
            raise _build_missing_refusal(file.dataset)


def find_site_only_dataset(owner: Identity, ensemble: Ensemble) -> str:
    """Return the name of a dataset of the ensemble that must not go to lent machines, or ""."""
    for file in iter_dataset_mounts(ensemble.allocations.values()):
        with suppress(Refusal):  # the gate refuses one that does not exist
            if not can_dataset_leave_site(owner, _resolve_digest(owner, file)):
                return file.dataset
    return ""


def can_dataset_leave_site(owner: Identity, digest: str) -> bool:
    """Say whether another site may get a version for the work of this owner."""
    return _query_ready_versions(owner).filter(digest=digest, dataset__lent_machines=True).exists()


def list_mounted_digests(node_id: UUID | None = None) -> set[str]:
    """Return the versions that unfinished allocations mount, on one node or on any."""
    rows = Allocation.objects.filter(Q(node=node_id) if node_id else Q()).exclude(
        status__in=ALLOCATION_TERMINAL
    )
    all_params = rows.filter(spec__execution__params__has_key="files").values_list(
        "spec__execution__params", flat=True
    )
    return {file.digest for params in all_params for file in Workload.from_params(params).datasets}


class DatasetLocality:
    """The data that would have to travel for an ensemble: its datasets, and with an `owner` also a large project.

    Without those, it asks the database nothing.
    """

    def __init__(self, ensemble: Ensemble, owner: Identity | None = None) -> None:
        self._project = find_kept_project(owner, ensemble) if owner else None
        self._mounts = {
            name: list(
                iter_dataset_mounts(
                    ensemble.allocations[allocation_name] for allocation_name in node.allocations
                )
            )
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

    def _list_missing(self, name: str, node_id: UUID) -> list[FileSpec]:
        return [file for file in self._mounts.get(name, ()) if (node_id, file.digest) not in self._present]

    def _sum_bytes(self, files: Iterable[FileSpec]) -> int:
        return sum(self._sizes.get(file.digest, 0) for file in files)

    def compute_missing_fraction(self, name: str, node_id: UUID) -> float:
        """Return the part of the data of an ensemble node that a machine lacks."""
        project_bytes, project_node_id = self._project or (0, node_id)
        missing_bytes = self._sum_bytes(self._list_missing(name, node_id))
        if node_id != project_node_id:
            missing_bytes += project_bytes
        return missing_bytes / max(1, self._sum_bytes(self._mounts.get(name, ())) + project_bytes)

    def describe_transfers(self, name: str, node_id: UUID, machine: str) -> list[str]:
        """Return what a plan says about the datasets of an ensemble node on a machine."""
        lacking = self._list_missing(name, node_id)
        return [
            f"the dataset {file.dataset} ({format_byte_size(self._sum_bytes([file]))}) "
            + (f"has to travel to {machine}" if file in lacking else f"is on {machine} already")
            for file in self._mounts.get(name, ())
        ]
