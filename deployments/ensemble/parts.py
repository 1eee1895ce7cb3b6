"""Cut an ensemble into the parts that providers run, and prepare these parts for them."""

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any

from capabilities.rules.variables import parse_variables
from deployments.ensemble.graph import map_cross_node_dependencies
from deployments.ensemble.job_defaults import RUN_FOLDER
from deployments.ensemble.model import (
    REDEPLOY,
    AllocationSpec,
    Ensemble,
    SupervisorSpec,
    Timing,
)
from deployments.formats.selection.local_git_rules import LOCAL_GIT_RULES
from node.machines.rules.binding import is_loopback


def extract_ensemble_part(ensemble: Ensemble, names: Collection[str]) -> Ensemble:
    """Return the ensemble with only these ensemble nodes and what belongs to them.

    Pins, locations, standbys and edges are left out: they concern the placement, which is over. So are dependencies
    between ensemble nodes, for which the orchestrator waits, and backups, moves, sleep and scaling, which it carries
    out. `shared` only lifts a refusal here. For a provider, `restore` is `redeploy`.
    """
    nodes = {
        name: replace(
            spec,
            peer="",
            location=None,
            redundancy=0,
            failure_recovery=REDEPLOY if spec.redeploys else spec.failure_recovery,
        )
        for name, spec in ensemble.nodes.items()
        if name in names
    }
    kept = {item for spec in nodes.values() for item in spec.allocations}
    allocations = {
        name: replace(
            spec,
            backup=None,
            autoscale=None,
            move_after_ns=0,
            fresh_results=False,
            volumes=tuple(replace(volume, shared=False) for volume in spec.volumes),
        )
        for name, spec in ensemble.allocations.items()
        if name in kept
    }
    for name, others in map_cross_node_dependencies(ensemble).items():
        if name in kept:
            allocations[name] = allocations[name].with_dependencies(dict.fromkeys(others, ()))
    scripts = {item for spec in allocations.values() for item in spec.provision}
    supervisor = _restrict_supervisor(ensemble.supervisor, kept) if ensemble.supervisor else None
    return replace(
        ensemble,
        nodes=nodes,
        allocations=allocations,
        # Paths on the person's computer are not the provider's business.
        metadata={
            key: value for key, value in ensemble.metadata.items() if key not in (RUN_FOLDER, LOCAL_GIT_RULES)
        },
        edges=(),
        exclude_peers=(),
        site="",
        spread=False,
        spread_evenly=False,
        weights={},
        scripts={name: text for name, text in ensemble.scripts.items() if name in scripts},
        supervisor=supervisor,
        max_runtime_ns=0,
        sleep_after_ns=None,
        timing=Timing(),
    )


def _restrict_supervisor(spec: SupervisorSpec, kept: Collection[str]) -> SupervisorSpec:
    return SupervisorSpec(
        spec.strategy,
        tuple(name for name in spec.allocations if name in kept),
        tuple(_restrict_supervisor(child, kept) for child in spec.children),
    )


def add_default_environment(spec: AllocationSpec, values: Mapping[str, str]) -> AllocationSpec:
    """Return the allocation with further environment variables. Those that the ensemble sets keep their values."""
    environment = spec.workload.environment
    defined_names = parse_variables(environment).keys()
    added = [f"{name}={value}" for name, value in sorted(values.items()) if name not in defined_names]
    if not added:
        return spec
    return replace(spec, workload=replace(spec.workload, environment=(*environment, *added)))


def build_address_variables(
    ports: Mapping[str, Collection[Mapping[str, Any]]], hosts: Mapping[str, str], names: Mapping[str, str]
) -> dict[str, str]:
    """Return environment variables that say where the public ports of allocations are.

    They are called `DMS_WEB_HOST`, and `DMS_WEB_PORT_80` for each port `{public, private}`. `hosts` has the host of
    each allocation, and `names` its name in the private network, which becomes `DMS_WEB_NAME`. If its machine has
    closed the ports, the variables lead through the private network.
    """
    variables = {}
    for name, allocation_ports in ports.items():
        # Other machines cannot reach a port on this machine's loopback.
        reachable = [port for port in allocation_ports if not is_loopback(str(port.get("address") or ""))]
        host, number = hosts.get(name), "public"
        if closed := [port for port in allocation_ports if port.get("closed")]:
            reachable, host, number = closed, names[name], "private"
        if not reachable or not host:
            continue
        prefix = "".join(letter if letter.isalnum() else "_" for letter in name).upper()
        variables[f"DMS_{prefix}_HOST"] = host
        variables[f"DMS_{prefix}_NAME"] = names[name]
        for port in reachable:
            variables[f"DMS_{prefix}_PORT_{port['private']}"] = str(port[number])
    return variables
