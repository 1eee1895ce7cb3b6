"""Reads versions. A version never changes, so the last ones are kept, parsed. Callers must not change them."""

import shlex
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from uuid import UUID

from django.db.models import F, Q, QuerySet, Window
from django.db.models.functions import RowNumber

from capabilities.config.numbers import NUMBERS
from deployments.ensemble.document import deserialize_ensemble
from deployments.ensemble.model import AllocationSpec, Ensemble
from deployments.ensemble.replica_expansion import apply_replica_counts, group_by_service, sort_replicas
from deployments.models import Allocation, Deployment, Update, Version
from deployments.rules.events import EventKind
from deployments.rules.states import ALLOCATION_TERMINAL, UPDATE_ENDED, Desired, Status, UpdateState
from deployments.rules.versions import DesiredAllocation, build_desired_allocations, extract_allocations

CACHE_SIZE = 128


@lru_cache(maxsize=CACHE_SIZE)
def load_version_ensemble(version_id: UUID) -> Ensemble:
    """Return the ensemble of a version."""
    return deserialize_ensemble(Version.objects.values_list("ensemble", flat=True).get(pk=version_id))


def find_readable_ensemble(version_id: UUID) -> Ensemble | None:
    """Return the ensemble of a version, or None if it cannot be read. Such work must still be shown and stopped."""
    try:
        return load_version_ensemble(version_id)
    except ValueError:
        return None


@lru_cache(maxsize=CACHE_SIZE)
def load_version_allocations(version_id: UUID) -> Mapping[str, DesiredAllocation]:
    """Return the allocations of a version, by name."""
    return build_desired_allocations(load_version_ensemble(version_id))


def find_compose_file(version: Version) -> str:
    """Return the compose file from which a version descends; empty if there is none.

    Releases before 0.8 stored it only in the version that it was submitted with.
    """
    if version.compose_file:
        return version.compose_file
    earlier = Version.objects.filter(deployment=version.deployment_id, number__lte=version.number)
    ancestor = version.number
    for number, restores, compose_file in earlier.order_by("-number").values_list(
        "number", "restores", "compose_file"
    ):
        if number <= ancestor:
            if compose_file:
                return compose_file
            ancestor = restores or number
    return ""


def load_scaled_ensemble(deployment: Deployment) -> Ensemble:
    """Return the wanted version of a deployment with only the copies that its load asks for."""
    ensemble = load_version_ensemble(deployment.version_id)
    return apply_replica_counts(ensemble, deployment.copies) if ensemble.autoscaled else ensemble


def load_scaled_allocations(
    deployment: Deployment, version_id: UUID | None = None
) -> Mapping[str, DesiredAllocation]:
    """Return the allocations of `load_scaled_ensemble`, or those that the deployment would have in another version."""
    ensemble = load_version_ensemble(version_id := version_id or deployment.version_id)
    return (
        build_desired_allocations(apply_replica_counts(ensemble, deployment.copies))
        if ensemble.autoscaled
        else load_version_allocations(version_id)
    )


def load_sleep_timeout_s(deployment: Deployment) -> float:
    """Return the time without use after which a deployment sleeps, 0 for never. Runs of a series never do."""
    ensemble = (
        find_readable_ensemble(deployment.version_id)
        if deployment.on_demand and not deployment.series
        else None
    )
    return ensemble.sleep_after_s if ensemble else 0.0


def count_placed_replicas(deployment: Deployment) -> dict[str, int]:
    """Return for each service the number of the last wanted copy that has an instance."""
    names = set(deployment.instances.exclude(desired=Desired.RETIRE).values_list("name", flat=True))
    return {
        service: max(
            (number for number, spec in enumerate(sort_replicas(replicas), 1) if spec.name in names),
            default=0,
        )
        for service, replicas in group_by_service(load_scaled_ensemble(deployment)).items()
    }


def load_instance_ensembles(rows: Iterable[Allocation]) -> list[Ensemble]:
    """Return what these instances run: for each round, its version with only their allocations."""
    names: dict[tuple[UUID, int], list[str]] = {}
    for row in rows:
        names.setdefault((row.version_id, row.round), []).append(row.name)
    return [
        extract_allocations(load_version_ensemble(version_id), round_names)
        for (version_id, _), round_names in names.items()
    ]


def list_versions_in_use(deployments: QuerySet[Deployment]) -> QuerySet[Version]:
    """Return the versions that these deployments want, and those to which their updates may go back."""
    return Version.objects.filter(
        Q(pk__in=deployments.values("version")) | Q(pk__in=deployments.values("update__previous"))
    )


def iter_outdated_specs(deployments: QuerySet[Deployment]) -> Iterator[tuple[str, AllocationSpec]]:
    """Yield what instances of other versions run or may start again, each with its deployment."""
    rows = Allocation.objects.filter(deployment__in=deployments).exclude(version=F("deployment__version"))
    rows = rows.exclude(desired=Desired.RETIRE, status__in=ALLOCATION_TERMINAL)
    for deployment, name, spec in rows.values_list("deployment", "name", "spec").iterator():
        yield deployment, AllocationSpec.load(spec, name=name)


def list_retained_versions(deployments: QuerySet[Deployment]) -> QuerySet[Version]:
    """Return the last versions of each of these deployments. Those that never were up do not count."""
    failed = Update.objects.filter(state__in=UPDATE_ENDED - {UpdateState.DONE})
    rows = Version.objects.filter(deployment__in=deployments).exclude(pk__in=failed.values("version"))
    place = Window(RowNumber(), partition_by="deployment", order_by="-number")
    last = rows.annotate(place=place).filter(place__lte=NUMBERS.versions_kept)
    return Version.objects.filter(pk__in=last.values("pk"))


def has_ever_run(deployment: Deployment) -> bool:
    """Say whether a deployment has ever been Running. `running_at` tells only of its last start."""
    if deployment.running_at is not None:
        return True
    return deployment.events.filter(kind=EventKind.STATUS, data__to=Status.RUNNING).exists()


def find_job_spec(deployment: Deployment) -> AllocationSpec | None:
    """Return the task of a job, which is a deployment of exactly one task. Return None for any other deployment."""
    ensemble = find_readable_ensemble(deployment.version_id) if deployment.only_tasks else None
    if ensemble is None or len(ensemble.allocations) != 1:
        return None
    return next(iter(ensemble.allocations.values()))


def format_job_command(deployment: Deployment) -> str:
    """Return the command of a job as it is typed in a shell. It is empty if the image's own command runs."""
    spec = find_job_spec(deployment)
    return shlex.join((*spec.workload.entrypoint, *spec.workload.cmd)) if spec else ""
