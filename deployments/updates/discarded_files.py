"""Finds the files that a change discards: those that an instance has written outside its volumes."""

from collections.abc import Collection, Iterable
from dataclasses import dataclass

from deployments.ensemble.model import AllocationSpec, AllocationType, Ensemble
from deployments.models import Allocation, Deployment
from deployments.results.checkpoints import filter_jobs_starting_empty, list_jobs_starting_empty
from deployments.rules.states import ALLOCATION_TERMINAL, TERMINAL
from deployments.rules.versions import normalize_immutable_fields
from deployments.updates.rules.difference import Fate
from deployments.updates.services import VersionChange
from deployments.versions.selectors import load_version_ensemble


@dataclass(frozen=True, slots=True)
class OwnFiles:
    """The files of an instance that no other instance gets."""

    instance: Allocation
    spec: AllocationSpec

    @property
    def kept_paths(self) -> tuple[str, ...]:
        """The paths whose files outlast the instance."""
        mounts = (volume.mount_destination for volume in self.spec.volumes if not volume.read_only)
        return tuple(sorted({*mounts, *self.spec.workload.unnamed_volumes, *self.spec.results}))


def list_own_files(deployment: Deployment, nodes: Collection[str] | None = None) -> list[OwnFiles]:
    """Return an entry for each instance that may have files of its own, on these ensemble nodes or on all."""
    instances = deployment.allocations.exclude(started_at=None).select_related("node").order_by("name")
    if nodes is not None:
        instances = instances.filter(ensemble_node__in=list(nodes))
    own_files = []
    for instance in instances:
        spec = load_version_ensemble(instance.version_id).allocations[instance.name]
        still_exists = instance.status not in ALLOCATION_TERMINAL or spec.workload.keep_container
        if still_exists and not spec.workload.read_only:
            own_files.append(OwnFiles(instance, spec))
    return own_files


def list_discarded_files(change: VersionChange) -> list[OwnFiles]:
    """Return the own files of the instances that a change replaces, moves or removes."""
    ending = {item.name for item in change.difference.allocations if item.fate in (Fate.CHANGES, Fate.GOES)}
    return [
        files
        for files in list_own_files(change.deployment)
        if files.spec.name in ending
        or (change.difference and _changes_machine(files.instance, change.ensemble))
    ]


def list_jobs_rerun_empty(change: VersionChange) -> list[str]:
    """Return the finished jobs that a change runs again, by default without their results."""
    deployment = change.deployment
    if not change.difference:
        return list_jobs_starting_empty(deployment) if deployment.status in TERMINAL else []
    changed = [item.name for item in change.difference.allocations if item.fate is Fate.CHANGES]
    return filter_jobs_starting_empty(deployment.allocations.filter(name__in=changed).defer("spec"))


def list_unchanged_services(discarded: Iterable[OwnFiles], change: VersionChange | None = None) -> list[str]:
    """Return the services that lose their files although their definition is the same. A move has no `change`."""
    return [
        files.spec.name
        for files in discarded
        if files.spec.type == AllocationType.SERVICE
        and (change is None or _has_same_definition(files.spec, change))
    ]


def list_replaced_unchanged_services(discarded: Iterable[OwnFiles], successor: Ensemble) -> list[str]:
    """Return the services that lose their files to a new deployment in which their definition is the same."""
    return list_unchanged_services(
        files
        for files in discarded
        if _has_same_fields(files.spec, successor.allocations.get(files.spec.name))
    )


def describe_discarded_files(discarded: Iterable[OwnFiles]) -> list[str]:
    """Return a sentence for each group of allocations that keep the same paths."""
    names_by_paths: dict[tuple[str, ...], list[str]] = {}
    for files in discarded:
        names_by_paths.setdefault(files.kept_paths, []).append(files.spec.name)
    sentences = []
    for paths, names in names_by_paths.items():
        outside = f" outside {', '.join(paths)}" if paths else ""
        sentences.append(f"all files that {', '.join(names)} wrote{outside} are discarded")
    return sentences


def _changes_machine(instance: Allocation, ensemble: Ensemble) -> bool:
    """Say whether another `peer` moves a running instance. For a task, the difference does not show that."""
    node = ensemble.find_allocation_node(instance.name)
    if node is None or node.redundancy or instance.status in ALLOCATION_TERMINAL:
        return False
    return node.peer not in ("", instance.node.peer_id)


def _has_same_fields(before: AllocationSpec, after: AllocationSpec | None) -> bool:
    return after is not None and normalize_immutable_fields(before) == normalize_immutable_fields(after)


def _has_same_definition(before: AllocationSpec, change: VersionChange) -> bool:
    if not _has_same_fields(before, change.ensemble.allocations.get(before.name)):
        return False
    # Ports and scripts belong to the definition, but the ensemble has them outside the allocation.
    [item] = (item for item in change.difference.allocations if item.name == before.name)
    return not any(field.path.startswith(("ports", "scripts")) for field in item.members)
