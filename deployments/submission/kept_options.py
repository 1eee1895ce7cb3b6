"""Carries the options of earlier requests over to a new file, because an option that is left out is no change.

An override lasts until a request gives the option again or resets it, or until the file changes that setting itself.
"""

from collections.abc import Collection
from dataclasses import dataclass, replace
from typing import Final, Self

from capabilities.models import Identity
from capabilities.rules.refusal import Refusal
from deployments.ensemble.model import Ensemble
from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.text.editing import KeyPath, parse_literal_yaml, unwrap_ensemble_data
from deployments.quotas.services import load_account_limits
from deployments.rules.overrides import Overrides, Setting, read_setting
from deployments.submission.submitted_file import SubmittedFile, edit_submitted_file, override_max_runtime

KEPT_NOTES: Final = {
    Setting.PLACEMENT: "it keeps the placement that was chosen earlier; --reset on removes that",
    Setting.MAX_RUNTIME: "it keeps its time limit; --reset max-runtime removes that",
    Setting.RESOURCES: "it keeps the limits of its last resize; --reset resize removes them",
}


@dataclass(frozen=True, slots=True)
class StoredFile:
    """The current version of a deployment, or the ensemble of a schedule."""

    ensemble: Ensemble
    source: str
    overrides: Overrides

    @classmethod
    def load(cls, owner: Identity, ensemble: Ensemble, source: str, overrides: Overrides | None) -> Self:
        """Return a stored file. Releases before 0.6 recorded no `overrides`, so those are inferred."""
        if overrides is None:
            overrides = _infer_overrides(owner, ensemble, source)
        return cls(ensemble, source, overrides)


def keep_earlier_options(
    submitted: SubmittedFile,
    stored: StoredFile | None,
    *,
    max_runtime_s: float | None = None,
    reset: Collection[Setting] = (),
) -> tuple[SubmittedFile, list[str]]:
    """Return the file with the overrides that still hold, and a note for each one that makes a difference."""
    submitted = override_max_runtime(submitted, max_runtime_s)
    if stored is None:
        return submitted, []
    notes = []
    overrides = dict(submitted.overrides)
    # The time limit comes last. It is not part of the text, from which the other two parse the ensemble again.
    time_limit_ns = submitted.parsed.require_ensemble().max_runtime_ns
    for setting in (Setting.PLACEMENT, Setting.RESOURCES, Setting.MAX_RUNTIME):
        if setting not in stored.overrides or setting in overrides or setting in reset:
            continue
        is_same_in_file = read_setting(submitted.original, setting) == stored.overrides[setting]
        edits = _build_edits(setting, submitted, stored)
        if edits and not is_same_in_file:
            continue
        overrides[setting] = stored.overrides[setting]
        if not edits:
            continue
        notes.append(KEPT_NOTES[setting])
        if setting is Setting.MAX_RUNTIME:
            time_limit_ns = stored.ensemble.max_runtime_ns
        else:
            submitted = _edit_or_refuse(submitted, edits, setting)
    ensemble = replace(submitted.parsed.require_ensemble(), max_runtime_ns=time_limit_ns)
    return replace(submitted, parsed=replace(submitted.parsed, ensemble=ensemble), overrides=overrides), notes


def _build_edits(setting: Setting, submitted: SubmittedFile, stored: StoredFile) -> dict[KeyPath, object]:
    """Return the fields in which the file would need another value to have the stored setting."""
    match setting:
        case Setting.PLACEMENT:
            return build_placement_edits(submitted.written, stored.ensemble)
        case Setting.RESOURCES:
            return _build_resource_edits(submitted.text, stored.source)
        case Setting.MAX_RUNTIME:
            limit_ns = stored.ensemble.max_runtime_ns
            return {} if submitted.written.max_runtime_ns == limit_ns else {("max_runtime",): limit_ns}


def build_placement_edits(written: Ensemble, stored: Ensemble) -> dict[KeyPath, object]:
    """Return the fields that tie a file to the same machines as a stored ensemble."""
    # Nodes are matched by their services, because the node names of a compose file depend on its content.
    peer_by_service = {
        stored.allocations[name].service: node.peer
        for node in stored.nodes.values()
        for name in node.allocations
    }
    first_peer = next(iter(peer_by_service.values()), "")
    edits: dict[KeyPath, object] = {}
    for node in written.nodes.values():
        services = (written.allocations[name].service for name in node.allocations)
        peer = next((peer_by_service[name] for name in services if name in peer_by_service), first_peer)
        if node.peer != peer:
            edits["nodes", node.name, "peer"] = peer or None
    if written.site != stored.site:
        edits["site",] = stored.site or None
    return edits


def _build_resource_edits(text: str, stored_text: str) -> dict[KeyPath, object]:
    allocations, stored_allocations = (
        unwrap_ensemble_data(parse_literal_yaml(source))[1].get("allocations", {})
        for source in (text, stored_text)
    )
    return {
        ("allocations", name, field): stored_allocations[name][field]
        for name in allocations.keys() & stored_allocations.keys()
        for field in ("resources", "max_runtime")
        if field in stored_allocations[name]
        and allocations[name].get(field) != stored_allocations[name][field]
    }


def _edit_or_refuse(
    submitted: SubmittedFile, edits: dict[KeyPath, object], setting: Setting
) -> SubmittedFile:
    try:
        return edit_submitted_file(submitted, edits)
    except Refusal as refusal:
        detail = f"the file conflicts with the {setting} chosen earlier: {refusal.detail}"
        raise Refusal("invalid_ensemble", detail, status=422, hint=KEPT_NOTES[setting]) from refusal


def _infer_overrides(owner: Identity, ensemble: Ensemble, source: str) -> Overrides:
    overrides: Overrides = {}
    # `On` was written into the text, so it looks like a file that ties everything to one place. Keeping that by
    # mistake loses nothing.
    peers = {node.peer for node in ensemble.nodes.values()}
    if ensemble.site or (len(peers) == 1 and all(peers)):
        overrides[Setting.PLACEMENT] = read_setting(Ensemble(), Setting.PLACEMENT)
    quota_ns = (load_account_limits(owner)[0].running_time_s or 0) * 10**9
    from_file = parse_ensemble(source, stored=True).ensemble
    if from_file and ensemble.max_runtime_ns not in (from_file.max_runtime_ns, quota_ns):
        overrides[Setting.MAX_RUNTIME] = from_file.max_runtime_ns
    return overrides
