"""The next version of a deployment whose services get other numbers of copies. Nothing else changes."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments.engine.update.changes import refuse_change
from deployments.lifecycle.change.services import Change, change_of
from deployments.lifecycle.content.services import Counts
from deployments.lifecycle.version.selectors import ensemble_in
from deployments.models import Deployment, Version
from deployments.rules.states import UpdateState
from deployments.spec.ensemble import Parsed, parse
from deployments.spec.ensemble.copies import copy_named, names_adopted, services_of
from deployments.spec.ensemble.groups import groups_of, ranked
from deployments.spec.ensemble.model import AllocationSpec, Ensemble
from deployments.spec.ensemble.problems import suggest
from deployments.spec.ensemble.text.editing import Path, data_of, top_of, with_values


def change_scaled(
    deployment: Deployment, author: Identity, replicas: Mapping[str, int], *, spread: bool | None = None
) -> Change:
    """Return the change that gives services so many copies. `spread` None leaves that as each service has it."""
    refuse_change(deployment)
    _refuse_paused(deployment)
    text, parsed, ensemble = scaled(deployment, deployment.version, replicas, spread=spread)
    change = change_of(deployment, author, ensemble, source=text, counts=Counts.NOTHING)
    apart = [one.message for one in parsed.warnings if one.path.endswith(".spread")]
    return replace(change, notices=[*change.notices, *apart])


def scaled(
    deployment: Deployment, version: Version, replicas: Mapping[str, int], *, spread: bool | None = None
) -> tuple[str, Parsed, Ensemble]:
    """Return a version with other numbers of copies: its text, that parsed, and the ensemble that would run."""
    running = ensemble_in(version.pk)
    if (written := parse(version.source).written) is None:
        raise _by_hand(deployment)
    root, _ = top_of(data_of(version.source))
    values: dict[Path, int | bool] = {}
    for name, count in replicas.items():
        spec = _service(deployment, written, name)
        if spec.autoscale:
            hint = f"change `min` and `max` of its `autoscale`, and use {DMS} apply"
            raise Refusal("not_scalable", f"the copies of {name} follow its load", status=409, hint=hint)
        for member, value in (("replicas", count), ("spread", spread)):
            if value not in (None, getattr(spec, member)):
                values[(*root, "allocations", spec.name, member)] = value
    text = with_values(version.source, values)
    parsed = parse(text)
    return text, parsed, _as_it_runs(names_adopted(parsed.required(), running), running)


def _refuse_paused(deployment: Deployment) -> None:
    """Refuse while an update waits for a person. A new version would replace all copies that it holds back."""
    update, short = deployment.update, deployment.pk[:8]
    if update is not None and (update.state == UpdateState.HALTED or update.canary):
        raise Refusal(
            "update_undecided",
            f"the update of {deployment.name} has not reached all copies, and scaling would take it there",
            status=409,
            hint=f"decide first: {DMS} promote {short}, or {DMS} cancel {short}",
        )


def _service(deployment: Deployment, written: Ensemble, name: str) -> AllocationSpec:
    """Return a service by its name, or by the one that it has in a compose file."""
    specs = written.allocations
    called = (spec for spec in specs.values() if name in spec.workload.network_aliases)
    if any(spec.copy_of and name in (spec.copy_of, spec.name) for spec in specs.values()):
        raise _by_hand(deployment)
    found = [specs[name]] if name in specs else list(called)
    if len(found) > 1:
        raise _by_hand(deployment)
    if not found:
        text = f"{deployment.name} has no service {name[:80]!r}"
        raise Refusal("no_such_service", text, status=404, hint=suggest(name, specs))
    return found[0]


def _as_it_runs(scaled: Ensemble, running: Ensemble) -> Ensemble:
    """Return the running ensemble with the copies of the scaled one.

    The text does not say all that the site has added to it: which upload an image is, a limit of time, a machine.
    """
    services, specs = services_of(running), {}
    for name, spec in scaled.allocations.items():
        had = running.allocations.get(name)
        if had is None and (others := services.get(spec.service)):
            had = copy_named(others[0], name)
        specs[name] = replace(
            had or spec, depends_on=spec.depends_on, wait_for=spec.wait_for, copy_of=spec.copy_of
        )
    for copies in groups_of(specs.values()).values():
        specs |= {copy.name: copy for copy in ranked(copies)}
    nodes = {
        name: replace(node, peer=running.nodes.get(name, node).peer) for name, node in scaled.nodes.items()
    }
    return replace(running, allocations=specs, nodes=nodes, edges=scaled.edges, supervisor=scaled.supervisor)


def _by_hand(deployment: Deployment) -> Refusal:
    return Refusal(
        "not_scalable",
        f"the text of {deployment.name} has no place for the number: it lists copies one by one",
        status=409,
        hint=f"write `replicas` into the service, or `scale` into its compose file, and use {DMS} apply",
    )
