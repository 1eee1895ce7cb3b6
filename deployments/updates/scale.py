"""The next version of a deployment whose services get other numbers of copies. Nothing else changes."""

from collections.abc import Mapping
from dataclasses import replace

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.engine.update.changes import require_changeable
from deployments.ensemble.groups import assign_group_ranks, collect_replica_groups
from deployments.ensemble.model import AllocationSpec, Ensemble
from deployments.ensemble.parse import EnsembleParseResult, parse_ensemble
from deployments.ensemble.problems import suggest_close_match
from deployments.ensemble.replica_expansion import (
    adopt_running_names,
    build_replica_spec,
    group_by_service,
)
from deployments.ensemble.text.editing import (
    KeyPath,
    parse_literal_yaml,
    set_yaml_values,
    unwrap_ensemble_data,
)
from deployments.models import Deployment, Version
from deployments.rules.states import UpdateState
from deployments.statements.submission import FileWarning
from deployments.submission.version_changes import ChangeTriggers
from deployments.updates.services import VersionChange, build_version_change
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
