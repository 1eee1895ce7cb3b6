"""Asks before a stop or a restart deletes the disks of virtual machines."""

from collections.abc import Iterable

from capabilities.people.naming import require_owner_in_name
from deployments.models import Allocation
from deployments.spec.ensemble.model import AllocationSpec
from deployments.spec.ensemble.workload.virtual_machine import DISKS_FOLDER
from node.actors.impact import build_impact_refusal
from node.actors.registry import Call
from node.machine.rules.executors import get_abilities


def loses_disks_on_stop(spec: AllocationSpec) -> bool:
    """Say whether an allocation is a virtual machine whose disks are in no volume."""
    has_volume = any(volume.mount_destination == DISKS_FOLDER for volume in spec.volumes)
    return spec.abilities.boots_guest and not has_volume


def require_disks_kept(call: Call, key: str, instances: Iterable[Allocation]) -> None:
    """Raise Refusal if stopping these instances deletes a disk, and the caller wants to be asked first.

    As for any deletion, `key` must not be the bare name of somebody else's deployment.
    """
    losing = [
        instance
        for instance in instances
        if instance.status == Allocation.Status.RUNNING
        and get_abilities(instance.executor).boots_guest
        and loses_disks_on_stop(instance.parsed_spec)
    ]
    if not losing:
        return
    deployment = losing[0].deployment
    require_owner_in_name(call.invoker, key, deployment.owner, deployment.name)
    if call.impact and call.impact.ask_first:
        warnings = [
            f"the disk of {instance.name} is deleted, because it has no volume at {DISKS_FOLDER}"
            for instance in losing
        ]
        raise build_impact_refusal(warnings, deletes=True)
