"""Which jobs can have a shell, what the shell's deployment runs, and when it counts as unused."""

from dataclasses import replace
from datetime import datetime, timedelta
from typing import Final

from capabilities.config.numbers import NUMBERS
from deployments.ensemble.model import AllocationSpec, AllocationType, Ensemble
from deployments.one_offs.rules import OneOffCommand, build_one_off_ensemble
from deployments.rules.names import NAME_MAX
from deployments.rules.states import SHELL_OF
from deployments.sleep.rules import InstanceActivity, is_busy

# Without the trap, a first process would ignore the signal. Code 127 means that the image has no `sleep`.
WAITING_SCRIPT: Final = "trap 'exit 0' TERM; while sleep 3600 & wait $!; [ $? != 127 ]; do :; done; exit 127"
NAME_SUFFIX: Final = "-shell"


def can_have_shell(spec: AllocationSpec) -> bool:
    """Return whether a new container can be given the files that this allocation had."""
    workload = spec.workload
    is_container_task = spec.type == AllocationType.TASK and spec.abilities.receives_files
    return is_container_task and not (workload.keep_container or workload.read_only or spec.network_owner)


def format_shell_name(job_name: str) -> str:
    """Return the name of the deployment of a job's shell."""
    return job_name[: NAME_MAX - len(NAME_SUFFIX)] + NAME_SUFFIX


def build_shell_ensemble(ensemble: Ensemble, name: str, *, job_id: str, peer: str) -> Ensemble:
    """Return the ensemble of a one-off on the node `peer` that only waits, with everything else of the job `name`."""
    job = ensemble.allocations[name]
    one_off = build_one_off_ensemble(
        ensemble, job, OneOffCommand(entrypoint=("/bin/sh", "-c", WAITING_SCRIPT)), parent_id="", peer=peer
    )
    ((node_name, node),), (task,) = one_off.nodes.items(), one_off.allocations.values()
    workload = replace(
        task.workload, stdin_once=False, stop_signal="", post_start=(), in_networks=(), links=()
    )
    limits_ns = (int(NUMBERS.job_shell_max_s * 1e9), job.max_runtime_ns, ensemble.max_runtime_ns)
    limit_ns = min(filter(None, limits_ns))
    shell = replace(
        task,
        name=name,
        dns_name=job.dns_name,
        workload=workload,
        results=job.results,
        keep_changes=job.keep_changes,
        superseded=job.superseded,
    )
    return replace(
        one_off,
        allocations={name: shell},
        nodes={node_name: replace(node, allocations=(name,))},
        contracts=ensemble.contracts,
        max_runtime_ns=limit_ns,
        metadata={SHELL_OF: job_id},
    )


def remove_gpus(ensemble: Ensemble) -> Ensemble:
    """Return the ensemble with allocations that ask for no GPU."""
    allocations = {
        name: replace(spec, resources=replace(spec.resources, gpus=()))
        for name, spec in ensemble.allocations.items()
    }
    return replace(ensemble, allocations=allocations)


def is_computing(spec: AllocationSpec, activity: InstanceActivity | None) -> bool:
    """Return whether a program works in a shell. The shell only waits, so it is measured as a service is."""
    service = replace(spec, type=AllocationType.SERVICE)
    return is_busy(service, activity, cores=spec.resources.cpu_centicores / 100, public=False)


def is_unused(used_at: datetime, now: datetime, *, is_connected: bool) -> bool:
    """Return whether a shell has to end. An open terminal gets longer than a shell that everybody has left."""
    limit_s = NUMBERS.job_shell_idle_s if is_connected else NUMBERS.job_shell_left_s
    return now - used_at >= timedelta(seconds=limit_s)
