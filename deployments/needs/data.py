"""The secrets, datasets, volumes, containers and other work that pending or stopped work needs."""

from collections import Counter
from collections.abc import Iterator
from functools import partial

from django.db.models import Sum

from capabilities.rules.snapshot import read_once
from deployments.allocations.services.kept_containers import list_kept_containers
from deployments.arrays.task_deployments import build_array_task_filter
from deployments.chains.selectors import ChainedWork, find_chained_work, list_open_waits
from deployments.chains.waits import has_ended, require_satisfiable_wait
from deployments.datasets.selectors import pin_dataset_versions, require_mountable_datasets
from deployments.ensemble.model import AllocationType, Ensemble
from deployments.ensemble.secrets import list_ensemble_secrets
from deployments.images.services import resolve_disk_images
from deployments.models import ARRAY_SERIES_PREFIX, Allocation, Array, Deployment, Schedule, Transfer, Wait
from deployments.needs.watch import Need, NeedCheck, for_pending_work, for_stopped_work
from deployments.one_offs.rules import RUN_OF, collect_dependency_conditions, get_one_off_service
from deployments.results.retention import (
    build_only_copy_filter,
    format_unfetched_results,
    list_unfetched_versions,
)
from deployments.rules.references import NameOwners
from deployments.rules.states import TRANSFER_OPEN, Desired
from deployments.schedules.checks import build_run_submission
from deployments.schedules.messages import OneOff
from deployments.secrets.services import add_registry_logins, list_missing_secrets
from deployments.versions.pending_work import PlannedWork
from deployments.versions.selectors import load_version_ensemble
from deployments.volumes.homes import VolumeHomes, format_volume_label, locate_volume_homes
from node.backups.selectors import find_backup_repository
from node.machines.services.kept_containers import list_counted_kept_containers
from node.models import Volume


def _iter_secret_checks(work: PlannedWork) -> Iterator[NeedCheck]:
    """Its owner has to find each of its secrets and registry logins."""
    owner, name_owners = work.by.owner, NameOwners.parse(work.by.name_owners)
    # A deployment has got its logins at its submission.
    ensemble = work.ensemble if isinstance(work.by, Deployment) else add_registry_logins(owner, work.ensemble)

    def check_secret(name: str) -> str:
        return "; ".join(reason.message for reason in list_missing_secrets(owner, {"": [name]}, name_owners))

    return (partial(check_secret, name) for name in sorted(list_ensemble_secrets(ensemble)))


def _iter_dataset_checks(work: PlannedWork) -> Iterator[NeedCheck]:
    """Its datasets have to stay published to its owner."""
    yield lambda: require_mountable_datasets(work.by.owner, resolve_datasets(work))


def resolve_datasets(work: PlannedWork) -> Ensemble:
    """Return the ensemble with the versions of datasets that a start would mount now. Raise Refusal if one is gone."""
    return pin_dataset_versions(work.by.owner, work.ensemble, NameOwners.parse(work.by.name_owners))


@for_pending_work
def find_disk_image_needs(work: PlannedWork) -> Iterator[NeedCheck]:
    """A schedule looks its disk images up for each run."""

    def require_images() -> None:
        resolve_disk_images(work.by.owner, work.ensemble, NameOwners.parse(work.by.name_owners))

    yield require_images


def find_volume_homes(work: PlannedWork) -> dict[str, VolumeHomes]:
    """Return the existing volumes of each ensemble node."""
    key = work.by.pk if isinstance(work.by, Deployment) else ""
    places = locate_volume_homes(work.by.owner, work.ensemble, work.by.name, key)
    return {name: homes.filter_existing() for name, homes in places.items()}


def _iter_volume_checks(work: PlannedWork) -> Iterator[NeedCheck]:
    """Its volumes, named or not, have to keep their owner and their files."""
    for homes in find_volume_homes(work).values():
        yield from (
            partial(_check_volume, volume)
            for volume in homes.list_copies_on(homes.peer)
            if not volume.missing_at
        )


def _check_volume(volume: Volume) -> str:
    same = {"owner": volume.owner_id, "name": volume.name}
    if not Volume.objects.filter(**same, pk=volume.pk, delete_wanted=False).exists():
        return f"it loses the volume {format_volume_label(volume)}"
    if Transfer.objects.filter(**same, target=volume.node, replace=True, state__in=TRANSFER_OPEN).exists():
        return f"files of its volume {format_volume_label(volume)} are replaced"
    return ""


find_secret_needs = for_pending_work(_iter_secret_checks)
find_dataset_needs = for_pending_work(_iter_dataset_checks)
find_volume_needs = for_pending_work(_iter_volume_checks)
# A start itself reports a missing machine or right, which can be given back. These may be gone for good by then.
find_stopped_secret_needs = for_stopped_work(_iter_secret_checks)
find_stopped_dataset_needs = for_stopped_work(_iter_dataset_checks)
find_stopped_volume_needs = for_stopped_work(_iter_volume_checks)


@for_pending_work
def find_backup_needs(work: PlannedWork) -> Iterator[NeedCheck]:
    """Work with `failure_recovery: restore` needs the site's backups."""
    if any(node.restores for node in work.ensemble.nodes.values()):
        yield lambda: "" if find_backup_repository() else "no backup brings it back if its machine is lost"


def find_container_needs() -> Iterator[Need]:
    """Kept containers have files of their own. Those of stopped deployments count, too."""
    instances = Allocation.objects.filter(pk__in=list_counted_kept_containers().values("allocation_id"))
    for instance in instances.select_related("deployment__owner").defer("spec").order_by("pk"):
        yield Need(instance.deployment, partial(_check_container, instance))


def _check_container(instance: Allocation) -> str:
    if instance.pk in _list_kept_instances():
        return ""
    return f"what {instance.name} wrote outside volumes is deleted"


@read_once
def _list_kept_instances() -> set[str]:
    return set(list_kept_containers().values_list("pk", flat=True))


def find_results_needs() -> Iterator[Need]:
    """Results that were never downloaded exist nowhere else. Those of an array's tasks are named together."""
    if not (sizes := _measure_only_copies()):
        return
    arrays = [key.removeprefix(ARRAY_SERIES_PREFIX) for key in sizes if key.startswith(ARRAY_SERIES_PREFIX)]
    deployments = Deployment.objects.filter(build_only_copy_filter(), delete_wanted=False)
    for deployment in deployments.exclude(build_array_task_filter()).select_related("owner"):
        yield Need(deployment, partial(_check_results, deployment.pk, sizes[deployment.pk]))
    for array in Array.objects.filter(pk__in=arrays).select_related("owner"):
        yield Need(array, partial(_check_results, array.series, sizes[array.series]))


def _check_results(key: str, size_bytes: int) -> str:
    return "" if key in _measure_only_copies() else f"it loses {format_unfetched_results(size_bytes)}"


@read_once
def _measure_only_copies() -> Counter[str]:
    """Return the bytes that were never downloaded, by the id of a deployment and by the series of an array."""
    versions = list_unfetched_versions().order_by()
    stored = dict(versions.values_list("allocation__deployment").annotate(Sum("size_bytes")))
    sizes = Counter[str]()
    deployments = Deployment.objects.filter(build_only_copy_filter(), delete_wanted=False)
    for key, series in deployments.values_list("pk", "series"):
        sizes.update(dict.fromkeys((key, series), stored.get(key, 0)))
    return sizes


def find_predecessor_needs() -> Iterator[Need]:
    """A job that waits for another needs that one to succeed, and the right to see it."""
    for wait in list_open_waits().filter(met=False).select_related("deployment__owner", "array__owner"):
        if waiter := wait.deployment or wait.array:
            yield Need(waiter, partial(_check_predecessor, waiter, wait))


def _check_predecessor(waiter: ChainedWork, wait: Wait) -> str:
    predecessor = find_chained_work(wait.after)
    if predecessor is None:
        return f"it waits for {wait.name}, which is deleted"
    if predecessor.stopping and not (wait.any_end or has_ended(predecessor)):
        return f"it waits for {wait.name}, which is stopped"
    require_satisfiable_wait(waiter.owner, wait, predecessor)
    return ""


def find_service_needs() -> Iterator[Need]:
    """A scheduled command needs the service as which it runs, and the services on which that depends."""
    for schedule in Schedule.objects.exclude(one_off={}).select_related("owner").order_by("created_at"):
        yield Need(schedule, partial(_check_service, schedule, with_dependencies=False))
        if not OneOff.model_validate(schedule.one_off).no_dependencies:
            yield Need(schedule, partial(_check_service, schedule, with_dependencies=True))


def _check_service(schedule: Schedule, *, with_dependencies: bool) -> str:
    run = build_run_submission(
        schedule, dependencies=False
    ).given.parsed.require_ensemble()  # dependencies would wake a sleeper
    deployment = Deployment.objects.filter(pk=run.metadata.get(RUN_OF, "")).first()
    if not with_dependencies or deployment is None or deployment.paused:
        return ""
    ensemble = load_version_ensemble(deployment.version_id)
    dependencies = collect_dependency_conditions(
        ensemble, get_one_off_service(ensemble, schedule.one_off["Service"])
    )
    for instance in deployment.allocations.filter(type=AllocationType.SERVICE):
        if instance.parsed_spec.service in dependencies and (
            deployment.stopping or (instance.desired == Desired.STOP and not instance.paused)
        ):
            return f"it depends on {instance.name} of {deployment.name}, which is stopped"
    return ""
