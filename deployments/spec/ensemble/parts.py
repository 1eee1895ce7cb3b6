"""Cut an ensemble into the parts that providers run, and prepare these parts for them."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any

from capabilities.rules.variables import parse_variables
from capabilities.rules.version import is_version_at_least
from deployments.spec.ensemble.graph import map_cross_node_dependencies
from deployments.spec.ensemble.model import (
    END,
    FREE_DISK_SINCE,
    IMAGE,
    KEEP,
    NONE,
    REDEPLOY,
    RETRIES_MAX,
    AllocationSpec,
    Ensemble,
    SupervisorSpec,
    Timing,
)
from deployments.spec.ensemble.replica_expansion import deduplicate_public_ports
from deployments.spec.ensemble.workload.model import KEEPING_SINCE
from node.machine.rules.binding import is_loopback


def extract_ensemble_part(ensemble: Ensemble, names: Collection[str]) -> Ensemble:
    """Return the ensemble with only these ensemble nodes and what belongs to them.

    Pins, locations, standbys and edges are left out: they concern the placement, which is over. So are dependencies
    between ensemble nodes, for which the orchestrator waits, and backups, moves, sleep and scaling, which it carries
    out. Earlier releases do not know `shared`, which only silences a warning. For a provider, `restore` is `redeploy`.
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


def downgrade_for_release(ensemble: Ensemble, version: str) -> Ensemble:
    """Return the ensemble in the form that a site of release `version` runs correctly; an empty one counts as 0.1.

    Releases before 0.6 limit a job to the disk that it reserves.

    Releases before 0.3 keep neither containers nor unnamed volumes, and have no load balancers. They follow
    `depends_on` alone, and get no ensemble whose `wait_for` is known to let something start sooner.

    Release 0.1 treats every end of a service as a failure and would restart a service that has succeeded again and
    again. There a service with the restart policy `on-failure` becomes a task. Release 0.1 also ends every unhealthy
    allocation. One that shall be kept gets the highest number of retries there. It knows no checks of images.
    """
    if any(spec.fresh_results for spec in ensemble.allocations.values()):  # only the orchestrator reads it
        specs = {name: replace(spec, fresh_results=False) for name, spec in ensemble.allocations.items()}
        ensemble = replace(ensemble, allocations=specs)
    if not is_version_at_least(version, FREE_DISK_SINCE):
        specs = {
            name: replace(spec, resources=spec.resources.without_free_disk())
            for name, spec in ensemble.allocations.items()
        }
        ensemble = replace(ensemble, allocations=specs)
    if not is_version_at_least(version, KEEPING_SINCE):
        specs = {name: _downgrade_before_0_3(spec) for name, spec in ensemble.allocations.items()}
        nodes = {
            name: replace(node, ports=deduplicate_public_ports(node.ports, specs))
            for name, node in ensemble.nodes.items()
        }
        ensemble = replace(ensemble, allocations=specs, nodes=nodes)
    if is_version_at_least(version, "0.2.0"):
        return ensemble
    changed = {}
    for name, spec in ensemble.allocations.items():
        kind = "task" if spec.workload.restart_policy == "on-failure" else spec.type
        check = spec.healthcheck
        if check is not None and check.type in (IMAGE, NONE):
            check = None
        elif check is not None and check.on_unhealthy == KEEP:
            check = replace(check, on_unhealthy=END, retries=RETRIES_MAX)
        changed[name] = replace(spec, type=kind, healthcheck=check)
    return replace(ensemble, allocations=changed)


def _downgrade_before_0_3(spec: AllocationSpec) -> AllocationSpec:
    undated = tuple(replace(file, modified="") for file in spec.workload.files)
    workload = replace(spec.workload, keep_container=None, unnamed_volumes=(), files=undated)
    spec = replace(spec, volumes=tuple(replace(volume, stands_for="") for volume in spec.volumes))
    return replace(spec, workload=workload, copy_of="", update=None, rollback=None, revision="", wait_for={})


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
    each allocation, and `names` its name in the private network, which becomes `DMS_WEB_NAME`.
    """
    variables = {}
    for name, allocation_ports in ports.items():
        # Other machines cannot reach a port on this machine's loopback.
        reachable = [port for port in allocation_ports if not is_loopback(str(port.get("address") or ""))]
        if not reachable or not hosts.get(name):
            continue
        prefix = "".join(letter if letter.isalnum() else "_" for letter in name).upper()
        variables[f"DMS_{prefix}_HOST"] = hosts[name]
        variables[f"DMS_{prefix}_NAME"] = names[name]
        for port in reachable:
            variables[f"DMS_{prefix}_PORT_{port['private']}"] = str(port["public"])
    return variables
