"""A one-off: a deployment of one task, which runs a command as a service of another deployment would."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from deployments.ensemble.model import AllocationSpec, AllocationType, Ensemble, NodeSpec
from deployments.ensemble.secrets import override_variables
from deployments.ensemble.workload.model import Workload

RUN: Final = "/dms/node/deployment/run"
# The key in the metadata of a one-off whose value is the id of the other deployment.
RUN_OF: Final = "run_of"
_NAME_LENGTH: Final = 59


@dataclass(frozen=True, slots=True, kw_only=True)
class OneOffCommand:
    """The settings in which a one-off differs from its service. `environment` is written as in an ensemble."""

    words: Sequence[str] = ()
    entrypoint: Sequence[str] = ()
    environment: Sequence[str] = ()
    results: Sequence[str] = ()
    stdin: bool = False
    tty: bool = False


def get_one_off_service(ensemble: Ensemble, name: str) -> AllocationSpec:
    """Return the allocation, or the first copy of the service. Raise Refusal if no one-off can be like it."""
    replicas = (allocation for allocation in ensemble.allocations.values() if allocation.service == name)
    spec = ensemble.allocations.get(name) or next(replicas, None)
    if spec is None:
        refusal = not_found("service", name)
        refusal.hint = "one of: " + ", ".join(
            dict.fromkeys(allocation.service for allocation in ensemble.allocations.values())
        )
        raise refusal
    if not spec.abilities.shares_network or spec.network_owner:
        reason = f"has the network of {spec.network_owner}" if spec.network_owner else "is no container"
        hint = f"{DMS} exec runs a command inside of it"
        raise Refusal("no_one_off", f"{name} {reason}, so nothing can run beside it", status=409, hint=hint)
    return spec


def collect_dependency_conditions(ensemble: Ensemble, spec: AllocationSpec) -> dict[str, set[str | None]]:
    """Return the services on which an allocation depends, also through others, each with the conditions asked of it."""
    conditions: dict[str, set[str | None]] = {}
    seen, waiting = {spec.name}, [spec]
    while waiting:
        current = waiting.pop()
        for name in current.depends_on:
            other = ensemble.allocations[name]
            conditions.setdefault(other.service, set()).add(current.wait_for.get(name))
            if name not in seen:
                seen.add(name)
                waiting.append(other)
    return dict(sorted(conditions.items()))


def build_one_off_ensemble(
    ensemble: Ensemble, spec: AllocationSpec, command: OneOffCommand, *, parent_id: str, peer: str
) -> Ensemble:
    """Return the ensemble of a one-off in the networks of the deployment `parent_id`, on the node `peer`.

    Each may be "".
    """
    name = f"{spec.service[:_NAME_LENGTH]}-run"
    task = AllocationSpec(
        name=name,
        dns_name=name,
        type=AllocationType.TASK,
        executor=spec.executor,
        resources=spec.resources,
        workload=_build_workload(spec.workload, command, parent_id),
        volumes=tuple(replace(volume, formerly=()) for volume in spec.volumes),
        provision=spec.provision,
        keys=spec.keys,
        results=tuple(command.results),
    )
    node = ensemble.find_allocation_node(spec.name)
    assert node is not None
    place = NodeSpec(name=node.name, allocations=(name,), peer=peer or node.peer, location=node.location)
    return Ensemble(
        allocations={name: task},
        nodes={node.name: place},
        scripts={key: ensemble.scripts[key] for key in spec.provision},
        keys=ensemble.keys,
        exclude_peers=ensemble.exclude_peers,
        site=ensemble.site,
        egress=ensemble.egress,
        metadata={RUN_OF: parent_id} if parent_id else {},
    )


def _build_workload(service: Workload, command: OneOffCommand, parent_id: str) -> Workload:
    """The names, the address and the terminal of a service stay its own, and a task is neither kept nor restarted."""
    return replace(
        override_variables(service, command.environment),
        entrypoint=tuple(command.entrypoint) or service.entrypoint,
        cmd=tuple(command.words) or (() if command.entrypoint else service.cmd),
        stdin_once=command.stdin or service.stdin_once,
        deployment_network=parent_id or service.deployment_network,
        in_networks=tuple(entry.without_aliases_and_address for entry in service.in_networks),
        network_aliases=(),
        mac_address="",
        stdin_open=command.tty,
        tty=command.tty,
        restart_policy="",
        keep_container=None,
        # As in Compose, a one-off runs only the `post_start` hooks.
        pre_start=(),
        pre_stop=(),
    )
