"""Stores versions."""

from __future__ import annotations

from deployments.ensemble.document import ensemble_document
from deployments.ensemble.model import Ensemble
from deployments.models import Deployment, Version


def version_create(
    deployment_id: str, number: int, ensemble: Ensemble, *, source: str = "", author: str
) -> Version:
    """Store a version. The first one comes before its deployment, in the same transaction."""
    return Version.objects.create(
        deployment_id=deployment_id,
        number=number,
        source=source,
        ensemble=ensemble_document(ensemble),
        author=author,
    )


def version_add(deployment: Deployment, ensemble: Ensemble, *, source: str = "", author: str) -> None:
    """Make an ensemble the wanted version of a locked deployment, unless it is that already."""
    if ensemble_document(ensemble) != deployment.ensemble:
        number = deployment.version.number + 1
        deployment.version = version_create(deployment.pk, number, ensemble, source=source, author=author)
        Deployment.objects.filter(pk=deployment.pk).update(version=deployment.version)
