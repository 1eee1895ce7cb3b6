"""Stores versions."""

from __future__ import annotations

from django.db.models import Max

from deployments.ensemble import levels
from deployments.ensemble.document import ensemble_document
from deployments.ensemble.model import COMPLETED, Ensemble
from deployments.models import Allocation, Deployment, Version
from deployments.rules.states import Desired
from deployments.version.selectors import ensemble_in


def version_create(
    deployment_id: str, number: int, ensemble: Ensemble, *, source: str = "", author: str, note: str = ""
) -> Version:
    """Store a version. The first one comes before its deployment, in the same transaction."""
    return Version.objects.create(
        deployment_id=deployment_id,
        number=number,
        source=source,
        ensemble=ensemble_document(ensemble),
        author=author,
        note=note,
    )


def next_number(deployment: Deployment) -> int:
    """Return the number of a locked deployment's next version. One that was undone keeps its number."""
    return int(deployment.versions.aggregate(last=Max("number"))["last"]) + 1


def version_add(deployment: Deployment, ensemble: Ensemble, *, source: str = "", author: str) -> None:
    """Make an ensemble the wanted version of a locked deployment, unless it is that already."""
    if ensemble_document(ensemble) != deployment.ensemble:
        number = next_number(deployment)
        version_want(
            deployment, version_create(deployment.pk, number, ensemble, source=source, author=author)
        )


def version_want(deployment: Deployment, version: Version) -> None:
    """Make one of its versions the wanted one of a locked deployment. Instances that stay get its order."""
    deployment.version = version
    Deployment.objects.filter(pk=deployment.pk).update(version=version)
    ensemble = ensemble_in(version.pk)
    depth = levels(ensemble)
    staying = deployment.instances.exclude(desired=Desired.RETIRE).filter(name__in=list(depth))
    for key, name, *had in staying.values_list("pk", "name", "level", "awaited_to_end"):
        level, awaited = depth[name], ensemble.allocations[name].ready_when == COMPLETED
        if had != [level, awaited]:
            Allocation.objects.filter(pk=key).update(level=level, awaited_to_end=awaited)
