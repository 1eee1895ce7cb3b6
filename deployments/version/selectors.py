"""Reads versions. A version never changes, so the last ones are kept, parsed. Callers must not change them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from uuid import UUID

from deployments.ensemble.document import ensemble_of
from deployments.ensemble.model import Ensemble
from deployments.models import Allocation, Version
from deployments.rules.versions import Wanted, only, outline

KEPT = 128


@lru_cache(maxsize=KEPT)
def ensemble_in(version_id: UUID) -> Ensemble:
    """Return the ensemble of a version."""
    return ensemble_of(Version.objects.values_list("ensemble", flat=True).get(pk=version_id))


@lru_cache(maxsize=KEPT)
def wanted_in(version_id: UUID) -> Mapping[str, Wanted]:
    """Return the allocations of a version, by name."""
    return outline(ensemble_in(version_id))


def ensembles_of(rows: Iterable[Allocation]) -> list[Ensemble]:
    """Return what these instances run: for each round, its version with only their allocations."""
    names: dict[tuple[UUID, int], list[str]] = {}
    for row in rows:
        names.setdefault((row.version_id, row.round), []).append(row.name)
    return [only(ensemble_in(version_id), listed) for (version_id, _), listed in names.items()]
