"""Stores versions, and keeps the running hours of a deployment equal to those of its desired version."""

from datetime import datetime

from django.db import transaction
from django.db.models import Count, Max, Q
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.graph import compute_start_levels
from deployments.ensemble.model import COMPLETED, Ensemble
from deployments.formats.attached_compose_file import detach_compose_file
from deployments.models import Allocation, Deployment, Schedule, Version
from deployments.rules.overrides import Overrides
from deployments.rules.states import Desired
from deployments.services.pause_marks import set_off_hours
from deployments.versions.selectors import (
    find_compose_file,
    find_readable_ensemble,
    has_ever_run,
    list_retained_versions,
    list_versions_in_use,
    load_version_ensemble,
)


def create_version(
    deployment_id: str,
    number: int,
    ensemble: Ensemble,
    *,
    source: str = "",
    author: str,
    note: str = "",
    follows: int | None = None,
    restores: int | None = None,
    overrides: Overrides | None = None,
    inherited_compose_file: str = "",
) -> Version:
    """Store a version. The first one comes before its deployment, in the same transaction."""
    source, compose_file = detach_compose_file(source)
    return Version.objects.create(
        deployment_id=deployment_id,
        number=number,
        source=source,
        compose_file=compose_file or inherited_compose_file or None,
        ensemble=serialize_ensemble(ensemble),
        author=author,
        note=note,
        follows=follows,
        restores=restores,
        overrides=overrides,
    )


def compute_next_version_number(deployment: Deployment) -> int:
    """Return the number of a locked deployment's next version. One that was undone keeps its number."""
    return int(deployment.versions.aggregate(last=Max("number"))["last"]) + 1


def create_next_version(
    deployment: Deployment,
    ensemble: Ensemble,
    *,
    source: str,
    author: str,
    note: str = "",
    restores: int | None = None,
    overrides: Overrides | None = None,
) -> Version:
    """Store the next version of a locked deployment, before the engine is told to want it.

    By default it has the `overrides` of the current version, and the compose file of that or of the restored one.
    """
    wanted = deployment.version
    if deployment.update is not None:
        follows: int | None = deployment.update.previous.number
    else:
        follows = wanted.number if has_ever_run(deployment) else None
    number = compute_next_version_number(deployment)
    origin = deployment.versions.get(number=restores) if restores else wanted
    return create_version(
        deployment.pk,
        number,
        ensemble,
        source=source,
        author=author,
        note=note,
        follows=follows,
        restores=restores,
        overrides=wanted.overrides if overrides is None else overrides,
        inherited_compose_file=find_compose_file(origin),
    )


def prune_old_versions(now: datetime) -> int:
    """Delete the versions of each deployment except the newest ones, and those in use; return their number."""
    maximum = NUMBERS.versions_max
    over_limit = (
        Version.objects.order_by().values("deployment").annotate(rows=Count("pk")).filter(rows__gt=maximum)
    )
    return sum(
        _prune_deployment_versions(key, maximum)
        for key in list(over_limit.values_list("deployment", flat=True))
    )


@transaction.atomic
def _prune_deployment_versions(deployment_id: str, maximum: int) -> int:
    deployment = Deployment.objects.select_for_update(no_key=True).filter(pk=deployment_id).first()
    if deployment is None:
        return 0
    versions = deployment.versions.order_by("-number")
    newest = list(versions.values_list("pk", flat=True)[:maximum])
    itself = Deployment.objects.filter(pk=deployment_id)
    needed = (
        Q(pk__in=[*newest, *list_retained_versions(itself).values_list("pk", flat=True)])
        | Q(pk__in=list_versions_in_use(itself))
        | Q(pk__in=deployment.instances.values("version"))
    )
    deployment.updates.exclude(version__in=versions.filter(needed)).delete()
    _, deleted = versions.exclude(needed).exclude(pk__in=deployment.updates.values("previous")).delete()
    return deleted.get("deployments.Version", 0)


def add_version_if_changed(
    deployment: Deployment, ensemble: Ensemble, *, source: str = "", author: str
) -> None:
    """Make an ensemble the wanted version of a locked deployment, unless it is that already."""
    if serialize_ensemble(ensemble) != deployment.ensemble:
        number = compute_next_version_number(deployment)
        activate_version(
            deployment, create_version(deployment.pk, number, ensemble, source=source, author=author)
        )


def activate_version(deployment: Deployment, version: Version) -> None:
    """Make one of its versions the wanted one of a locked deployment. Instances that stay get its order."""
    before, ensemble = find_readable_ensemble(deployment.version_id), load_version_ensemble(version.pk)
    deployment.version = version
    Deployment.objects.filter(pk=deployment.pk).update(version=version)
    if ensemble.timing.hours or (before and before.timing.hours):
        schedule_running_hours(deployment, ensemble)
    depth = compute_start_levels(ensemble)
    staying = deployment.instances.exclude(desired=Desired.RETIRE).filter(name__in=list(depth))
    for key, name, *stored in staying.values_list("pk", "name", "level", "awaited_to_end"):
        level, awaited = depth[name], ensemble.allocations[name].ready_when == COMPLETED
        if stored != [level, awaited]:
            Allocation.objects.filter(pk=key).update(level=level, awaited_to_end=awaited)


def schedule_running_hours(deployment: Deployment, ensemble: Ensemble) -> None:
    """Store or delete the hours of a locked deployment, and make them due. A job follows its orchestrator instead."""
    if deployment.site or deployment.series or not ensemble.timing.hours:
        Schedule.objects.filter(service=deployment).delete()
        if deployment.off_hours_at:
            set_off_hours(deployment, None)
        return
    now = timezone.now()
    values = {
        "owner_id": deployment.owner_id,
        "name": deployment.name,
        "when": ensemble.timing.hours,
        "time_zone": ensemble.timing.time_zone or "UTC",
        "next_at": now,
        "reckoned_at": now,
        "agreed_limit": "",
    }
    Schedule.objects.update_or_create(service=deployment, defaults=values)
