"""Chooses the volumes of an ensemble: existing ones that hold its data, or new ones.

Compose files name folders, and different releases derive different volume names from them. `formerly` lists the other
names under which the data of a volume may exist. If an earlier deployment of the same services mounted a volume at the
same place, the new one uses that volume again.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace

from django.db.models import QuerySet

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.ensemble.document import deserialize_volumes
from deployments.ensemble.model import AllocationSpec, AllocationType, Ensemble, VolumeSpec
from deployments.ensemble.replica_expansion import list_shared_writer_warnings
from deployments.models import IN_SERVICE, Allocation, Deployment
from deployments.rules import states
from deployments.versions.selectors import list_versions_in_use, load_version_ensemble

# The number of earlier allocations of the same name that are compared.
HISTORY_DEPTH = 50


def adopt_existing_volumes(owner: Identity, ensemble: Ensemble) -> Ensemble:
    """Return the ensemble with the names of the existing volumes that hold the data of its services."""
    mounted = [(spec, volume) for spec in ensemble.allocations.values() for volume in spec.volumes]
    candidates = {(volume.src, volume.formerly) for _, volume in mounted if volume.formerly}
    if not candidates:
        return ensemble
    chosen: dict[tuple[str, tuple[str, ...]], str] = {}
    for spec, volume in mounted:
        key = (volume.src, volume.formerly)
        if key in candidates - chosen.keys() and (name := _find_previous_name(owner, spec, ensemble, volume)):
            chosen[key] = name
    used = {*chosen.values(), *(volume.src for _, volume in mounted if not volume.formerly)}
    for src, formerly in sorted(candidates - chosen.keys()):
        # A new volume must not get the data of another volume of this ensemble.
        chosen[src, formerly] = next((name for name in (src, *formerly) if name not in used), src)

    def rename(volume: VolumeSpec) -> VolumeSpec:
        name = chosen.get((volume.src, volume.formerly), volume.src)
        others = {volume.src, *volume.formerly} - {name}
        return volume if name == volume.src else replace(volume, src=name, formerly=tuple(sorted(others)))

    return replace(
        ensemble,
        allocations={
            name: replace(spec, volumes=tuple(map(rename, spec.volumes)))
            for name, spec in ensemble.allocations.items()
        },
    )


def _find_previous_name(owner: Identity, spec: AllocationSpec, ensemble: Ensemble, volume: VolumeSpec) -> str:
    """Return the name of the volume that the same service last mounted at the same place, or an empty text."""
    names = {volume.src, *volume.formerly}
    claimed = set()
    for mounted, services in _iter_earlier_mounts(owner, spec.name):
        for mount in mounted:
            src = mount.src
            aliases = {src, *mount.formerly}
            if src not in names:
                continue
            if len(aliases) > 1 and aliases != names:
                claimed.add(src)  # another project with a service of the same name uses it
            elif (
                src not in claimed
                and mount.mount_destination == volume.mount_destination
                and _is_same_project(services, ensemble)
            ):
                return src
    return ""


def _iter_earlier_mounts(
    owner: Identity, name: str
) -> Iterator[tuple[tuple[VolumeSpec, ...], dict[str, str]]]:
    """Yield the volumes of earlier allocations of this name, the newest first, with the images of their ensembles."""
    rows = Allocation.objects.filter(owner=owner, name=name, deployment__site="").order_by("-created_at")
    for items, version in rows.values_list("spec__volume", "version_id")[:HISTORY_DEPTH]:
        yield deserialize_volumes(items), _map_bare_image_names(load_version_ensemble(version))


def _map_bare_image_names(ensemble: Ensemble) -> dict[str, str]:
    """Return the image of each allocation, without its registry, tag and digest."""
    images = {name: spec.workload.image for name, spec in ensemble.allocations.items()}
    return {
        name: image.partition("@")[0].rpartition("/")[2].partition(":")[0] for name, image in images.items()
    }


def _is_same_project(services: Mapping[str, str], ensemble: Ensemble) -> bool:
    """Return whether two ensembles come from one compose file, to which services may have been added or removed."""
    now = _map_bare_image_names(ensemble)
    return services.items() <= now.items() or now.items() <= services.items()


def list_unfinished_by_name(owner: Identity, name: str) -> QuerySet[Deployment]:
    """Return the owner's deployments of this name that neither have ended nor are being stopped, the newest first."""
    return Deployment.objects.filter(IN_SERVICE, owner=owner, name=name, site="").order_by("-created_at")


def require_no_new_shared_writers(ensemble: Ensemble, earlier: Iterable[Ensemble] = ()) -> None:
    """Raise Refusal if replicas would write to one volume, unless they did so in one of the `earlier` versions."""
    problems = list_shared_writer_warnings(ensemble)
    for version in earlier if problems else ():
        accepted = list_shared_writer_warnings(version)
        problems = [problem for problem in problems if problem not in accepted]
    if problems:
        raise Refusal("second_writer", problems[0].message, status=409, hint=problems[0].hint)


def require_single_writer(
    owner: Identity, name: str, ensemble: Ensemble, *, excluded_ids: Collection[str] = ()
) -> None:
    """Raise Refusal if a deployment of that name, not in `excluded_ids`, runs a service that writes to that volume.

    Two databases on one volume destroy each other's data, and PostgreSQL in containers does not notice the other one.
    """
    wanted = _list_service_writes(ensemble)
    if not wanted:
        return
    for key, version in list_versions_in_use(
        list_unfinished_by_name(owner, name).exclude(pk__in=excluded_ids)
    ).values_list("deployment", "pk"):
        before = load_version_ensemble(version)
        for service, volume in sorted(wanted & _list_service_writes(before)):
            places = {
                of.peer
                for of in (ensemble.find_allocation_node(service), before.find_allocation_node(service))
                if of
            }
            if len(places - {""}) < 2:  # on two nodes, these are two volumes
                raise Refusal(
                    "volume_in_use",
                    f"{name} ({key[:8]}) has not ended, and its {service} writes to the same volume {volume}",
                    status=409,
                    hint=f"{DMS} apply changes it, and {DMS} deploy --replace ends it first; the volume stays",
                )


def describe_stopping_writer(allocation: Allocation) -> str:
    """Return which allocation of a deployment that is being stopped still writes to a volume of this one, or ""."""
    wanted = _list_writable_volumes(allocation.parsed_spec)
    if not wanted:
        return ""
    rows = Allocation.objects.filter(
        owner=allocation.owner_id, node=allocation.node_id, status=Allocation.Status.RUNNING
    )
    ending = rows.filter(deployment__desired=states.Desired.STOP).exclude(deployment=allocation.deployment_id)
    for row in ending.select_related("deployment").only("name", "ensemble_node", "spec", "deployment__name"):
        if shared := wanted & _list_writable_volumes(row.parsed_spec):
            # Those with whom this deployment is shared read the text, and may not see the owner's others.
            same = row.deployment.name == allocation.deployment.name
            other = f"{row.name} of {row.deployment.name}" if same else "another deployment"
            return f"{other} ({row.deployment_id[:8]}) ends, and leaves {min(shared)}"
    return ""


def _list_writable_volumes(spec: AllocationSpec) -> set[str]:
    return {mount.src for mount in spec.volumes if mount.src and not mount.read_only}


def _list_service_writes(ensemble: Ensemble) -> set[tuple[str, str]]:
    """Return the services of the ensemble, each with a volume that it may write to."""
    return {
        (spec.name, volume.src)
        for spec in ensemble.allocations.values()
        for volume in spec.volumes
        if spec.type == AllocationType.SERVICE and is_named_volume(volume) and not volume.read_only
    }


def is_named_volume(volume: VolumeSpec) -> bool:
    """Say whether a volume is one of the owner's own, not a folder of the machine."""
    return volume.type == "local" and "/" not in volume.src
