"""Asks before a stop or a restart deletes the disks of virtual machines.

That concerns tasks, and guests that an older release has started. The node gives any other one a volume.
"""

from collections.abc import Iterable

from capabilities.people.naming import require_owner_in_name
from deployments.ensemble.workload.virtual_machine import DISKS_FOLDER
from deployments.models import Allocation
from node.actors.impact import build_impact_refusal
from node.actors.registry import Call
from node.machines.rules.executors import get_abilities
from node.models import Volume


def loses_disks_on_stop(instance: Allocation) -> bool:
    """Say whether an instance is a running virtual machine whose disks are in no volume."""
    if instance.status != Allocation.Status.RUNNING or not get_abilities(instance.executor).boots_guest:
        return False
    spec = instance.parsed_spec
    # Only the node that has an unnamed volume lists it among the allocation's.
    has_volume = any(volume.unnamed or volume.mount_destination == DISKS_FOLDER for volume in spec.volumes)
    elsewhere = Volume.objects.filter(last_allocation=instance.pk, destination__startswith=f"{DISKS_FOLDER}/")
    return not has_volume and not elsewhere.exists()


def require_disks_kept(call: Call, key: str, instances: Iterable[Allocation]) -> None:
    """Raise Refusal if stopping these instances deletes a disk, and the caller wants to be asked first.

    As for any deletion, `key` must not be the bare name of somebody else's deployment.
    """
    losing = list(filter(loses_disks_on_stop, instances))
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
