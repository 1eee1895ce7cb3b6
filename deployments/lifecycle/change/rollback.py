"""The next version of a deployment that goes back to an earlier one."""

from __future__ import annotations

from dataclasses import dataclass, replace

from capabilities.models import Identity
from capabilities.rules.product import DMS
from deployments.lifecycle.change.scale import scaled
from deployments.lifecycle.change.selectors import version_before, version_get
from deployments.lifecycle.change.services import Change, change_of
from deployments.lifecycle.content.services import Counts
from deployments.lifecycle.version.selectors import ensemble_in
from deployments.models import Deployment, Version
from deployments.rules.states import AllocationStatus
from deployments.spec.ensemble import parse
from deployments.spec.ensemble.model import AllocationType, Ensemble


@dataclass(frozen=True, slots=True)
class Rollback:
    """The version to go back to, by default the last one that was up, and what stays as it is now."""

    to: int | None = None
    keep_copies: bool = False
    skip_tasks: bool = False


def change_back(deployment: Deployment, author: Identity, asked: Rollback) -> Change:
    """Return the change that a rollback makes."""
    target = _target(deployment, asked)
    source, ensemble = target.source, ensemble_in(target.pk)
    if asked.keep_copies:
        then = _copies(target)
        if now := {
            name: count
            for name, count in _copies(deployment.version).items()
            if then.get(name, count) != count
        }:
            source, _, ensemble = scaled(deployment, target, now)
    if asked.skip_tasks:
        ensemble = _with_present_tasks(deployment, ensemble)
    change = change_of(deployment, author, ensemble, source=source, counts=Counts.EARLIER_IMAGE)
    return replace(change, restores=target.number)


def rollback_notes(change: Change) -> list[str]:
    """Return what a person should know before a rollback."""
    deployment, notes = change.deployment, []
    assert change.restores is not None
    if change.difference and _only_scaled(version_get(deployment, change.restores), deployment.version):
        notes.append(
            "this undoes only a change of the copies; "
            f"to go back to the release before and keep them: {DMS} rollback --keep-copies"
        )
    if again := sorted(_completed(deployment, change.ensemble).intersection(change.difference.starting)):
        notes.append(
            f"{', '.join(again)} has completed, and runs again as version {change.restores} had it; "
            f"to leave it alone: {DMS} rollback --skip-tasks"
        )
    return [*notes, "going back does not undo what was written to volumes"]


def _target(deployment: Deployment, asked: Rollback) -> Version:
    if asked.to:
        return version_get(deployment, asked.to)
    target = version_before(deployment)
    while asked.keep_copies and target.follows and _only_scaled(target, deployment.version):
        target = version_get(deployment, target.follows)
    return target


def _copies(version: Version) -> dict[str, int]:
    """Return the number of copies of each service, as its text has it."""
    written = parse(version.source).written
    return {name: spec.replicas for name, spec in written.allocations.items()} if written else {}


def _only_scaled(before: Version, after: Version) -> bool:
    """Say whether the texts of two versions differ in their copies, and in nothing else."""
    one, other = parse(before.source).written, parse(after.source).written
    return one is not None and other is not None and one != other and _single(one) == _single(other)


def _single(written: Ensemble) -> Ensemble:
    specs = {name: replace(spec, replicas=1, spread=False) for name, spec in written.allocations.items()}
    return replace(written, allocations=specs)


def _completed(deployment: Deployment, ensemble: Ensemble) -> set[str]:
    """Return the tasks of an ensemble that the wanted version has, too, and that have completed."""
    done = deployment.allocations.filter(status=AllocationStatus.COMPLETED).values_list("name", flat=True)
    both = (ensemble.allocations, ensemble_in(deployment.version_id).allocations)
    return {
        name for name in done if all(name in one and one[name].type == AllocationType.TASK for one in both)
    }


def _with_present_tasks(deployment: Deployment, ensemble: Ensemble) -> Ensemble:
    """Return the ensemble in which the completed tasks are as they ran, so that none runs again."""
    present, specs = ensemble_in(deployment.version_id), dict(ensemble.allocations)
    for name in _completed(deployment, ensemble):
        order = {key: getattr(specs[name], key) for key in ("depends_on", "wait_for", "ready_when")}
        specs[name] = replace(present.allocations[name], **order)
    return replace(ensemble, allocations=specs, scripts={**present.scripts, **ensemble.scripts})
