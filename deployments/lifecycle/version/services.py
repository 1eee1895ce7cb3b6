"""Stores versions."""

from __future__ import annotations

from datetime import datetime

from django.db import transaction
from django.db.models import Count, Max, Q

from capabilities.config.numbers import NUMBERS
from deployments.lifecycle.version.hours import hours_follow
from deployments.lifecycle.version.selectors import (
    ensemble_in,
    has_run,
    readable,
    versions_in_use,
    versions_kept,
)
from deployments.models import Allocation, Deployment, Version
from deployments.rules.states import Desired
from deployments.spec.ensemble import levels
from deployments.spec.ensemble.document import ensemble_document
from deployments.spec.ensemble.model import COMPLETED, Ensemble


def version_create(
    deployment_id: str,
    number: int,
    ensemble: Ensemble,
    *,
    source: str = "",
    author: str,
    note: str = "",
    follows: int | None = None,
    restores: int | None = None,
) -> Version:
    """Store a version. The first one comes before its deployment, in the same transaction."""
    return Version.objects.create(
        deployment_id=deployment_id,
        number=number,
        source=source,
        ensemble=ensemble_document(ensemble),
        author=author,
        note=note,
        follows=follows,
        restores=restores,
    )


def next_number(deployment: Deployment) -> int:
    """Return the number of a locked deployment's next version. One that was undone keeps its number."""
    return int(deployment.versions.aggregate(last=Max("number"))["last"]) + 1


def version_next(
    deployment: Deployment,
    ensemble: Ensemble,
    *,
    source: str,
    author: str,
    note: str = "",
    restores: int | None = None,
) -> Version:
    """Store the next version of a locked deployment, before the engine is told to want it."""
    wanted = deployment.version
    if deployment.update is not None:
        follows: int | None = deployment.update.previous.number
    else:
        follows = wanted.number if has_run(deployment) else None
    number = next_number(deployment)
    return version_create(
        deployment.pk,
        number,
        ensemble,
        source=source,
        author=author,
        note=note,
        follows=follows,
        restores=restores,
    )


def versions_forget(now: datetime) -> int:
    """Delete the versions of each deployment except the newest ones, and those in use; return their number."""
    most = NUMBERS.versions_max
    many = Version.objects.order_by().values("deployment").annotate(rows=Count("pk")).filter(rows__gt=most)
    return sum(_forget(key, most) for key in list(many.values_list("deployment", flat=True)))


@transaction.atomic
def _forget(deployment_id: str, most: int) -> int:
    deployment = Deployment.objects.select_for_update(no_key=True).filter(pk=deployment_id).first()
    if deployment is None:
        return 0
    versions = deployment.versions.order_by("-number")
    newest = list(versions.values_list("pk", flat=True)[:most])
    itself = Deployment.objects.filter(pk=deployment_id)
    needed = (
        Q(pk__in=[*newest, *versions_kept(itself).values_list("pk", flat=True)])
        | Q(pk__in=versions_in_use(itself))
        | Q(pk__in=deployment.instances.values("version"))
    )
    deployment.updates.exclude(version__in=versions.filter(needed)).delete()
    _, gone = versions.exclude(needed).exclude(pk__in=deployment.updates.values("previous")).delete()
    return gone.get("deployments.Version", 0)


def version_add(deployment: Deployment, ensemble: Ensemble, *, source: str = "", author: str) -> None:
    """Make an ensemble the wanted version of a locked deployment, unless it is that already."""
    if ensemble_document(ensemble) != deployment.ensemble:
        number = next_number(deployment)
        version_want(
            deployment, version_create(deployment.pk, number, ensemble, source=source, author=author)
        )


def version_want(deployment: Deployment, version: Version) -> None:
    """Make one of its versions the wanted one of a locked deployment. Instances that stay get its order."""
    before, ensemble = readable(deployment.version_id), ensemble_in(version.pk)
    deployment.version = version
    Deployment.objects.filter(pk=deployment.pk).update(version=version)
    if ensemble.timing.hours or (before and before.timing.hours):
        hours_follow(deployment, ensemble)
    depth = levels(ensemble)
    staying = deployment.instances.exclude(desired=Desired.RETIRE).filter(name__in=list(depth))
    for key, name, *had in staying.values_list("pk", "name", "level", "awaited_to_end"):
        level, awaited = depth[name], ensemble.allocations[name].ready_when == COMPLETED
        if had != [level, awaited]:
            Allocation.objects.filter(pk=key).update(level=level, awaited_to_end=awaited)
