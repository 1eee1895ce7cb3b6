"""Builds the next version of a deployment that is scaled, rolled back or given other limits."""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.units import format_exact_size
from deployments.engine.update.changes import require_changeable
from deployments.ensemble.model import AllocationSpec, AllocationType, Ensemble
from deployments.ensemble.parse import EnsembleParseResult, parse_ensemble
from deployments.ensemble.problems import suggest_close_match
from deployments.ensemble.replica_expansion import (
    adopt_running_names,
    assign_group_ranks,
    build_replica_spec,
    collect_replica_groups,
    group_by_service,
)
from deployments.ensemble.text.editing import (
    KeyPath,
    parse_literal_yaml,
    set_yaml_values,
    unwrap_ensemble_data,
)
from deployments.models import Deployment, Version
from deployments.rules.overrides import Overrides, list_edited_settings, read_setting
from deployments.rules.states import AllocationStatus, UpdateState
from deployments.statements.submission import FileWarning
from deployments.submission.submitted_file import parse_submitted_file
from deployments.submission.version_changes import ChangeTriggers
from deployments.updates.messages import JobLimits
from deployments.updates.selectors import get_rollback_version, get_version
from deployments.updates.services import VersionChange, build_version_change, load_stored_file
from deployments.versions.selectors import load_version_ensemble


def build_scale_change(
    deployment: Deployment, author: Identity, replicas: Mapping[str, int], *, spread: bool | None = None
) -> VersionChange:
    """Return the change that gives services so many copies. `spread` None leaves that as each service has it."""
    require_changeable(deployment)
    _require_no_paused_update(deployment)
    text, parsed, ensemble = scale_version(deployment, deployment.version, replicas, spread=spread)
    change = build_version_change(deployment, author, ensemble, source=text, triggers=ChangeTriggers.NOTHING)
    spread_warnings = [
        FileWarning(warning.message, warning.path)
        for warning in parsed.warnings
        if warning.path.endswith(".spread")
    ]
    return replace(change, notices=[*change.notices, *spread_warnings])


def scale_version(
    deployment: Deployment, version: Version, replicas: Mapping[str, int], *, spread: bool | None = None
) -> tuple[str, EnsembleParseResult, Ensemble]:
    """Return a version with other numbers of copies: its text, that parsed, and the ensemble that would run."""
    running = load_version_ensemble(version.pk)
    if (written := parse_ensemble(version.source, stored=True).written) is None:
        raise _build_not_scalable_refusal(deployment)
    root, _ = unwrap_ensemble_data(parse_literal_yaml(version.source))
    values: dict[KeyPath, int | bool] = {}
    for name, count in replicas.items():
        spec = _get_service(deployment, written, name)
        if spec.autoscale:
            hint = f"change `min` and `max` of its `autoscale`, and use {DMS} apply"
            raise Refusal("not_scalable", f"the replicas of {name} follow its load", status=409, hint=hint)
        for field, value in (("replicas", count), ("spread", spread)):
            if value not in (None, getattr(spec, field)):
                values[(*root, "allocations", spec.name, field)] = value
    text = set_yaml_values(version.source, values)
    parsed = parse_ensemble(text, stored=True)
    return text, parsed, _merge_into_running(adopt_running_names(parsed.require_ensemble(), running), running)


def _require_no_paused_update(deployment: Deployment) -> None:
    """Refuse while an update waits for a person. A new version would replace all copies that it holds back."""
    update, short = deployment.update, deployment.pk[:8]
    if update is not None and (update.state == UpdateState.HALTED or update.canary):
        raise Refusal(
            "update_undecided",
            f"the update of {deployment.name} has not reached all replicas, and scaling would take it there",
            status=409,
            hint=f"decide first: {DMS} deployments promote {short}, or {DMS} deployments cancel {short}",
        )


def _get_service(deployment: Deployment, written: Ensemble, name: str) -> AllocationSpec:
    """Return a service by its name, or by the one that it has in a compose file."""
    specs = written.allocations
    by_alias = (spec for spec in specs.values() if name in spec.workload.network_aliases)
    if any(spec.copy_of and name in (spec.copy_of, spec.name) for spec in specs.values()):
        raise _build_not_scalable_refusal(deployment)
    matches = [specs[name]] if name in specs else list(by_alias)
    if len(matches) > 1:
        raise _build_not_scalable_refusal(deployment)
    if not matches:
        text = f"{deployment.name} has no service {name[:80]!r}"
        raise Refusal("no_such_service", text, status=404, hint=suggest_close_match(name, specs))
    return matches[0]


def _merge_into_running(scaled: Ensemble, running: Ensemble) -> Ensemble:
    """Return the running ensemble with the copies of the scaled one.

    The text does not say all that the site has added to it: which upload an image is, a limit of time, a machine.
    """
    services, specs = group_by_service(running), {}
    for name, spec in scaled.allocations.items():
        existing = running.allocations.get(name)
        if existing is None and (others := services.get(spec.service)):
            existing = build_replica_spec(others[0], name)
        specs[name] = replace(
            existing or spec, depends_on=spec.depends_on, wait_for=spec.wait_for, copy_of=spec.copy_of
        )
    for replicas in collect_replica_groups(specs.values()).values():
        specs |= {replica.name: replica for replica in assign_group_ranks(replicas)}
    nodes = {
        name: replace(node, peer=running.nodes.get(name, node).peer) for name, node in scaled.nodes.items()
    }
    return replace(running, allocations=specs, nodes=nodes, edges=scaled.edges, supervisor=scaled.supervisor)


def _build_not_scalable_refusal(deployment: Deployment) -> Refusal:
    return Refusal(
        "not_scalable",
        f"the text of {deployment.name} has no place for the number: it lists replicas one by one",
        status=409,
        hint=f"write `replicas` into the service, or `scale` into its compose file, and use {DMS} apply",
    )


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


def build_resize_change(deployment: Deployment, author: Identity, limits: JobLimits) -> VersionChange:
    """Return the change that gives the only allocation of a deployment these limits."""
    running, source = load_version_ensemble(deployment.version_id), deployment.version.source
    root, written = unwrap_ensemble_data(parse_literal_yaml(source))
    if len(running.allocations) != 1 or list(written.get("allocations", ())) != list(running.allocations):
        raise Refusal(
            "not_resizable",
            f"{deployment.name} is not a single task or service",
            status=409,
            hint=f"change the limits in its file, and use {DMS} apply",
        )
    [spec] = running.allocations.values()
    allocation_path = (*root, "allocations", spec.name)

    edits: dict[KeyPath, object] = {}
    if isinstance(template := written["allocations"][spec.name].get("resources"), str):
        edits[(*allocation_path, "resources", "name")] = template
    for resource, size_bytes in (("ram", limits.ram_bytes), ("disk", limits.disk_bytes)):
        if size_bytes:  # as with the options of `run`, the size is both the reservation and the limit
            edits[(*allocation_path, "resources", resource)] = {"size": format_exact_size(size_bytes)}
    if limits.max_runtime_s:
        duration = f"{limits.max_runtime_s:.3f}".removesuffix(".000") + "s"
        edits[(*root, "max_runtime")] = duration
        if spec.max_runtime_ns:
            edits[(*allocation_path, "max_runtime")] = duration
    text = set_yaml_values(source, edits)

    # The text lacks what the site has added to it, so only the limits are taken from it.
    edited = parse_ensemble(text, stored=True).require_ensemble()
    edited_spec = edited.allocations[spec.name]
    spec = replace(spec, resources=edited_spec.resources, max_runtime_ns=edited_spec.max_runtime_ns)
    max_runtime_ns = edited.max_runtime_ns if limits.max_runtime_s else running.max_runtime_ns
    ensemble = replace(running, allocations={spec.name: spec}, max_runtime_ns=max_runtime_ns)
    change = build_version_change(deployment, author, ensemble, source=text, triggers=ChangeTriggers.NOTHING)
    return replace(change, overrides=_record_resized_settings(deployment, text))


def _record_resized_settings(deployment: Deployment, resized_text: str) -> Overrides:
    """Return the overrides after a resize. An earlier record stays, because only that one is from the owner's file."""
    stored = load_stored_file(deployment, deployment.version)
    before, after = (
        parse_submitted_file(text, stored=True).original for text in (stored.source, resized_text)
    )
    resized: Overrides = {
        setting: read_setting(before, setting) for setting in list_edited_settings(before, after)
    }
    return resized | stored.overrides
