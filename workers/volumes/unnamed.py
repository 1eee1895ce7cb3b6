"""Gives an allocation the folders of its unnamed volumes, once its executor knows their paths."""

from collections.abc import Callable, Sequence
from functools import partial

from django.conf import settings

from capabilities.rules.refusal import Refusal
from deployments.models import Allocation
from deployments.rules.events import FIELD_MAX, EventKind
from deployments.services.timeline import record_timeline_event
from deployments.statements.service_notices import VolumesNotRescued
from deployments.volumes.unnamed import claim_unnamed_volumes
from workers.executors.base import Cause, ExecutorError, Runtime, VolumeRescueError
from workers.executors.order import Mount
from workers.volumes.folders import prepare_named_volume, prepare_volume_mounts
from workers.volumes.services import VOLUME_METER


class UnnamedVolumes:
    """The unnamed volumes of one allocation; implements `workers.executors.base.UnnamedVolumeFactory`.

    `new` has those that were empty. Without `inherit`, they are never those of another deployment.
    """

    def __init__(self, allocation: Allocation, *, inherit: bool = True) -> None:
        self._allocation = allocation
        self._inherit = inherit
        self.new: list[Mount] = []

    def __call__(self, paths: Sequence[str]) -> tuple[Mount, ...]:
        """Return a mount for each path. Raise VolumeBusyError if the allocation has to wait."""
        allocation, home = self._allocation, settings.DMS_HOME.root
        did = allocation.owner.did
        VOLUME_METER.set_deleted_aside(allocation)
        try:
            names = claim_unnamed_volumes(
                allocation,
                paths,
                lambda name: prepare_named_volume(home, did, name).parent.name,
                inherit=self._inherit,
            )
        except Refusal as refusal:
            raise ExecutorError(Cause.START_FAILED, refusal.detail_with_hint) from None
        items = [{"src": name, "mount_destination": path} for path, name in names.items()]
        volume_mounts = prepare_volume_mounts(items, home=home, owner_did=did, allowances=())
        VOLUME_METER.start_charging(allocation, (mount for mount in volume_mounts if not mount.new))
        self.new = [mount for mount in volume_mounts if mount.new]
        return volume_mounts


def rescue_engine_volumes(allocation: Allocation, executor: Runtime, alive: Callable[[str], None]) -> bool:
    """Copy what an attempt has in volumes of its engine into unnamed ones. False while the engine does not answer.

    `alive` is called meanwhile, with the progress.
    """
    if allocation.status != Allocation.Status.RUNNING:
        return True
    report_progress = partial(alive, "copying its volumes")
    try:
        executor.rescue_volumes(
            allocation.execution_id, UnnamedVolumes(allocation, inherit=False), report_progress
        )
    except VolumeRescueError as fault:
        event = VolumesNotRescued(allocation.name, str(fault)[:FIELD_MAX])
        record_timeline_event(allocation.deployment, EventKind.NOTICE, event, allocation=allocation)
    except ExecutorError as error:
        return not error.transient
    return True
