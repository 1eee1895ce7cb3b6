"""Groups: copies that know their ranks and each other, and that start together or not at all."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Final

from capabilities.rules.variables import drop_variables
from deployments.ensemble.model import AllocationSpec, Ensemble

RANK, SIZE, FIRST, HOSTS = "DMS_RANK", "DMS_GROUP_SIZE", "DMS_GROUP_FIRST", "DMS_GROUP_HOSTS"
VARIABLES: Final = frozenset({RANK, SIZE, FIRST, HOSTS})


def collect_replica_groups(specs: Iterable[AllocationSpec]) -> dict[str, list[AllocationSpec]]:
    """Return the copies of each group, by rank."""
    groups: dict[str, list[AllocationSpec]] = {}
    for spec in specs:
        if spec.group:
            groups.setdefault(spec.service, []).append(spec)
    return groups


def include_group_replicas(ensemble: Ensemble, names: Iterable[str]) -> set[str]:
    """Return these allocations, and all copies that are in a group with one of them."""
    included = set(names)
    for replicas in collect_replica_groups(ensemble.allocations.values()).values():
        if any(replica.name in included for replica in replicas):
            included.update(replica.name for replica in replicas)
    return included


def assign_group_ranks(replicas: Sequence[AllocationSpec]) -> list[AllocationSpec]:
    """Return all copies of a group with their variables.

    These are a part of what a copy runs, so a group of another size is replaced as a whole.
    """
    hosts = [replica.dns_name for replica in replicas]
    common = {SIZE: str(len(hosts)), FIRST: "".join(hosts[:1]), HOSTS: ",".join(hosts)}
    return [
        _set_group_variables(replica, {RANK: str(rank)} | common) for rank, replica in enumerate(replicas)
    ]


def _set_group_variables(replica: AllocationSpec, values: Mapping[str, str]) -> AllocationSpec:
    own = drop_variables(replica.workload.environment, VARIABLES)
    environment = (*own, *(f"{name}={value}" for name, value in values.items()))
    return replace(replica, workload=replace(replica.workload, environment=environment))
