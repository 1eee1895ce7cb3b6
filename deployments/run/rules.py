"""A one-off: a deployment of one task, which runs a command as a service of another deployment would."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from deployments.ensemble.members.container import KEEP
from deployments.ensemble.members.execution import DEPLOYMENT_NETWORK
from deployments.ensemble.members.networks import IN_NETWORKS, OWN
from deployments.ensemble.members.starting import PRE_START, PRE_STOP, TTY
from deployments.ensemble.model import AllocationSpec, AllocationType, Ensemble, NodeSpec
from deployments.ensemble.secrets import variables_with

# The key in the metadata of a one-off whose value is the id of the other deployment.
RUN_OF: Final = "run_of"
# The names, the address and the terminal of a service stay its own, and a task is neither kept nor restarted.
# As in Compose, a one-off runs only the `post_start` hooks.
_LEFT_OUT: Final = frozenset(
    {"network_aliases", "mac_address", "restart_policy", "stdin_open", TTY, PRE_START, PRE_STOP, KEEP}
)
_NAME_LENGTH: Final = 59


@dataclass(frozen=True, slots=True, kw_only=True)
class Command:
    """The settings in which a one-off differs from its service. `environment` is written as in an ensemble."""

    words: Sequence[str] = ()
    entrypoint: Sequence[str] = ()
    environment: Sequence[str] = ()
    results: Sequence[str] = ()
    stdin: bool = False


def service_in(ensemble: Ensemble, name: str) -> AllocationSpec:
    """Return the allocation, or the first copy of the service. Raise Refusal if no one-off can be like it."""
    copies = (one for one in ensemble.allocations.values() if one.service == name)
    spec = ensemble.allocations.get(name) or next(copies, None)
    if spec is None:
        refusal = not_found("service", name)
        refusal.hint = "one of: " + ", ".join(
            dict.fromkeys(one.service for one in ensemble.allocations.values())
        )
        raise refusal
    if spec.executor != "docker" or spec.network_of:
        why = f"has the network of {spec.network_of}" if spec.network_of else "is no container"
        hint = f"{DMS} exec runs a command inside of it"
        raise Refusal("no_one_off", f"{name} {why}, so nothing can run beside it", status=409, hint=hint)
    return spec


def needed_by(ensemble: Ensemble, spec: AllocationSpec) -> dict[str, set[str | None]]:
    """Return the services on which an allocation depends, also through others, each with the conditions asked of it."""
    found: dict[str, set[str | None]] = {}
    seen, waiting = {spec.name}, [spec]
    while waiting:
        one = waiting.pop()
        for name in one.depends_on:
            other = ensemble.allocations[name]
            found.setdefault(other.service, set()).add(one.wait_for.get(name))
            if name not in seen:
                seen.add(name)
                waiting.append(other)
    return dict(sorted(found.items()))


def one_off(ensemble: Ensemble, spec: AllocationSpec, command: Command, *, of: str, peer: str) -> Ensemble:
    """Return the ensemble of a one-off in the networks of the deployment `of`, on the node `peer`. Each may be ""."""
    name = f"{spec.service[:_NAME_LENGTH]}-run"
    params = {key: value for key, value in spec.execution.params.items() if key not in _LEFT_OUT}
    params |= variables_with(params, command.environment)
    if networks := params.get(IN_NETWORKS):
        params[IN_NETWORKS] = [{key: one[key] for key in one if key not in OWN} for one in networks]
    if command.entrypoint:
        params |= {"entrypoint": list(command.entrypoint), "cmd": []}
    if command.words:
        params["cmd"] = list(command.words)
    if command.stdin:
        params["stdin_once"] = True
    if of:
        params[DEPLOYMENT_NETWORK] = of
    task = AllocationSpec(
        name=name,
        dns_name=name,
        type=AllocationType.TASK,
        executor=spec.executor,
        resources=spec.resources,
        execution=replace(spec.execution, params=params),
        volumes=tuple(replace(one, formerly=()) for one in spec.volumes),
        provision=spec.provision,
        keys=spec.keys,
        results=tuple(command.results),
    )
    node = ensemble.node_of(spec.name)
    assert node is not None
    place = NodeSpec(name=node.name, allocations=(name,), peer=peer or node.peer, location=node.location)
    return Ensemble(
        allocations={name: task},
        nodes={node.name: place},
        scripts={key: ensemble.scripts[key] for key in spec.provision},
        keys=ensemble.keys,
        exclude_peers=ensemble.exclude_peers,
        egress=ensemble.egress,
        metadata={RUN_OF: of} if of else {},
    )
