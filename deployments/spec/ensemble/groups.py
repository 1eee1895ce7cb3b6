"""Groups: copies that know their ranks and each other, and that start together or not at all."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from deployments.spec.ensemble.model import AllocationSpec, Ensemble

RANK, SIZE, FIRST, HOSTS = "DMS_RANK", "DMS_GROUP_SIZE", "DMS_GROUP_FIRST", "DMS_GROUP_HOSTS"
VARIABLES: Final = frozenset({RANK, SIZE, FIRST, HOSTS})


def groups_of(specs: Iterable[AllocationSpec]) -> dict[str, list[AllocationSpec]]:
    """Return the copies of each group, by rank."""
    found: dict[str, list[AllocationSpec]] = {}
    for spec in specs:
        if spec.group:
            found.setdefault(spec.service, []).append(spec)
    return found


def with_their_groups(ensemble: Ensemble, names: Iterable[str]) -> set[str]:
    """Return these allocations, and all copies that are in a group with one of them."""
    found = set(names)
    for copies in groups_of(ensemble.allocations.values()).values():
        if any(copy.name in found for copy in copies):
            found.update(copy.name for copy in copies)
    return found


def ranked(copies: Sequence[AllocationSpec]) -> list[AllocationSpec]:
    """Return all copies of a group with their variables.

    These are a part of what a copy runs, so a group of another size is replaced as a whole.
    """
    hosts = [copy.dns_name for copy in copies]
    common = {SIZE: str(len(hosts)), FIRST: "".join(hosts[:1]), HOSTS: ",".join(hosts)}
    return [_knowing(copy, {RANK: str(rank)} | common) for rank, copy in enumerate(copies)]


def _knowing(copy: AllocationSpec, values: Mapping[str, str]) -> AllocationSpec:
    own = [item for item in copy.workload.environment if item.partition("=")[0] not in VARIABLES]
    environment = (*own, *(f"{name}={value}" for name, value in values.items()))
    return replace(copy, workload=replace(copy.workload, environment=environment))
