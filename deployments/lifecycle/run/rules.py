"""A one-off: a deployment of one task, which runs a command as a service of another deployment would."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from deployments.spec.ensemble.model import AllocationSpec, AllocationType, Ensemble, NodeSpec
from deployments.spec.ensemble.secrets import with_variables
from deployments.spec.ensemble.workload.model import Workload

# The key in the metadata of a one-off whose value is the id of the other deployment.
RUN_OF: Final = "run_of"
_NAME_LENGTH: Final = 59


@dataclass(frozen=True, slots=True, kw_only=True)
class Command:
    """The settings in which a one-off differs from its service. `environment` is written as in an ensemble."""

    words: Sequence[str] = ()
    entrypoint: Sequence[str] = ()
    environment: Sequence[str] = ()
    results: Sequence[str] = ()
    stdin: bool = False
    tty: bool = False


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
    task = AllocationSpec(
        name=name,
        dns_name=name,
        type=AllocationType.TASK,
        executor=spec.executor,
        resources=spec.resources,
        workload=_workload(spec.workload, command, of),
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


def _workload(service: Workload, command: Command, of: str) -> Workload:
    """The names, the address and the terminal of a service stay its own, and a task is neither kept nor restarted."""
    return replace(
        with_variables(service, command.environment),
        entrypoint=tuple(command.entrypoint) or service.entrypoint,
        cmd=tuple(command.words) or (() if command.entrypoint else service.cmd),
        stdin_once=command.stdin or service.stdin_once,
        deployment_network=of or service.deployment_network,
        in_networks=tuple(entry.for_another for entry in service.in_networks),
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
