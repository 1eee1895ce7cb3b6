"""The next version of a deployment that goes back to an earlier one."""

from dataclasses import dataclass, replace

from capabilities.models import Identity
from capabilities.rules.product import DMS
from deployments.ensemble.model import AllocationType, Ensemble
from deployments.ensemble.parse import parse_ensemble
from deployments.models import Deployment, Version
from deployments.rules.states import AllocationStatus
from deployments.submission.version_changes import ChangeTriggers
from deployments.updates.scale import scale_version
from deployments.updates.selectors import get_rollback_version, get_version
from deployments.updates.services import VersionChange, build_version_change, load_stored_file
from deployments.versions.selectors import load_version_ensemble


@dataclass(frozen=True, slots=True)
class RollbackOptions:
    """The version to go back to, by default the last one that was up, and what stays as it is now."""

    to: int | None = None
    keep_copies: bool = False
    skip_tasks: bool = False


def build_rollback_change(
    deployment: Deployment, author: Identity, options: RollbackOptions
) -> VersionChange:
    """Return the change that a rollback makes."""
    target = _resolve_target_version(deployment, options)
    source, ensemble = target.source, load_version_ensemble(target.pk)
    if options.keep_copies:
        target_counts = _read_replica_counts(target)
        if current_counts := {
            name: count
            for name, count in _read_replica_counts(deployment.version).items()
            if target_counts.get(name, count) != count
        }:
            source, _, ensemble = scale_version(deployment, target, current_counts)
    if options.skip_tasks:
        ensemble = _keep_completed_tasks(deployment, ensemble)
    change = build_version_change(
        deployment, author, ensemble, source=source, triggers=ChangeTriggers.EARLIER_IMAGE
    )
    return replace(change, restores=target.number, overrides=load_stored_file(deployment, target).overrides)


def list_rollback_notes(change: VersionChange) -> list[str]:
    """Return what a person should know before a rollback."""
    deployment, notes = change.deployment, []
    assert change.restores is not None
    if change.difference and _differ_only_in_scale(
        get_version(deployment, change.restores), deployment.version
    ):
        notes.append(
            "this undoes only a change of the replicas; "
            f"to go back to the release before and keep them: {DMS} deployments rollback --keep-copies"
        )
    if again := sorted(
        _list_completed_tasks(deployment, change.ensemble).intersection(change.difference.starting)
    ):
        notes.append(
            f"{', '.join(again)} has completed, and runs again as version {change.restores} had it; "
            f"to leave it alone: {DMS} deployments rollback --skip-tasks"
        )
    return [*notes, "going back does not undo what was written to volumes"]


def _resolve_target_version(deployment: Deployment, options: RollbackOptions) -> Version:
    if options.to:
        return get_version(deployment, options.to)
    target = get_rollback_version(deployment)
    while options.keep_copies and target.follows and _differ_only_in_scale(target, deployment.version):
        target = get_version(deployment, target.follows)
    return target


def _read_replica_counts(version: Version) -> dict[str, int]:
    """Return the number of copies of each service, as its text has it."""
    written = parse_ensemble(version.source, stored=True).written
    return {name: spec.replicas for name, spec in written.allocations.items()} if written else {}


def _differ_only_in_scale(before: Version, after: Version) -> bool:
    """Say whether the texts of two versions differ in their copies, and in nothing else."""
    old, new = (
        parse_ensemble(before.source, stored=True).written,
        parse_ensemble(after.source, stored=True).written,
    )
    return old is not None and new is not None and old != new and _reset_replicas(old) == _reset_replicas(new)


def _reset_replicas(written: Ensemble) -> Ensemble:
    specs = {name: replace(spec, replicas=1, spread=False) for name, spec in written.allocations.items()}
    return replace(written, allocations=specs)


def _list_completed_tasks(deployment: Deployment, ensemble: Ensemble) -> set[str]:
    """Return the tasks of an ensemble that the wanted version has, too, and that have completed."""
    done = deployment.allocations.filter(status=AllocationStatus.COMPLETED).values_list("name", flat=True)
    both = (ensemble.allocations, load_version_ensemble(deployment.version_id).allocations)
    return {
        name
        for name in done
        if all(name in specs and specs[name].type == AllocationType.TASK for specs in both)
    }


def _keep_completed_tasks(deployment: Deployment, ensemble: Ensemble) -> Ensemble:
    """Return the ensemble in which the completed tasks are as they ran, so that none runs again."""
    present, specs = load_version_ensemble(deployment.version_id), dict(ensemble.allocations)
    for name in _list_completed_tasks(deployment, ensemble):
        order = {key: getattr(specs[name], key) for key in ("depends_on", "wait_for", "ready_when")}
        specs[name] = replace(present.allocations[name], **order)
    return replace(ensemble, allocations=specs, scripts={**present.scripts, **ensemble.scripts})
