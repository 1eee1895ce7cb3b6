"""Parses a submitted ensemble, applies the site's defaults, and replaces names of machines and sites by ids."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from capabilities.models import Identity
from capabilities.people.naming import require_unique
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from deployments.datasets.selectors import pin_dataset_versions
from deployments.ensemble.model import Ensemble
from deployments.ensemble.parse import EnsembleParseResult, parse_ensemble, parse_ensemble_document
from deployments.ensemble.text.editing import (
    KeyPath,
    parse_literal_yaml,
    set_yaml_values,
    unwrap_ensemble_data,
)
from deployments.images.services import resolve_disk_images
from deployments.quotas.services import load_account_limits
from deployments.rules.overrides import Overrides, Setting, read_setting
from deployments.rules.references import NO_OWNERS, NameOwners
from deployments.secrets.services import add_registry_logins
from deployments.sleep.rules import apply_sleep_defaults
from deployments.statements.submission import RuntimeQuotaApplied
from deployments.volumes.services import adopt_existing_volumes
from node.peers.selectors.machines import MachineNames, is_peer_id
from node.profile.rules.preferences import GPU_SLEEP, GPU_SLEEP_MAX
from node.selectors import host_node

Edits = dict[KeyPath, str | list[str] | None]


@dataclass(frozen=True, slots=True)
class SubmittedFile:
    """The text and parse result of a submitted ensemble. `name_owners` is set when a stored one is resubmitted.

    `unedited` is the ensemble as its author wrote it, if the site has edited the text since.
    """

    parsed: EnsembleParseResult
    text: str
    name_owners: NameOwners = NO_OWNERS
    overrides: Overrides = field(default_factory=dict)
    unedited: Ensemble | None = None
    is_canonical: bool = False

    @property
    def written(self) -> Ensemble:
        """The ensemble of the text, before its replicas are expanded."""
        return self.parsed.written or self.parsed.require_ensemble()

    @property
    def original(self) -> Ensemble:
        """The ensemble as its author wrote it."""
        return self.unedited or self.written


def parse_submitted_file(
    ensemble: str | Mapping[str, Any], *, strict: bool = False, on: str = "", stored: bool = False
) -> SubmittedFile:
    """Parse an ensemble; raise Refusal `invalid_ensemble` with all errors and their lines.

    With `strict`, raise Refusal `warnings` if there are any warnings. `on` names the machine or site to run on.
    `stored`: see `parse_ensemble`.
    """
    if isinstance(ensemble, str):
        submitted = SubmittedFile(parse_ensemble(ensemble, stored=stored), ensemble)
    else:
        text = json.dumps(ensemble, ensure_ascii=False, indent=2)
        # An object whose only key is V1 is parser output. Any other is handwritten, and is parsed as text so that
        # line numbers and placeholders are reported.
        is_canonical = set(ensemble) == {"V1"}
        parsed = (
            parse_ensemble_document(ensemble, stored=stored)
            if is_canonical
            else parse_ensemble(text, stored=stored)
        )
        submitted = SubmittedFile(parsed, text, is_canonical=is_canonical)
    submitted.parsed.require_ensemble()
    if strict:
        submitted.parsed.require_no_warnings()
    return _resolve_places(submitted, on)


def _resolve_places(submitted: SubmittedFile, on: str) -> SubmittedFile:
    """Write the ids of machines and sites into the text, because later versions and reruns start from it."""
    written = submitted.written
    # Stored ensembles are canonical. A name that meant nothing when they were stored must not get a meaning now.
    edits = {} if submitted.is_canonical else build_name_edits(written, pinned=bool(on))
    if not on:
        return edit_submitted_file(submitted, edits)
    edits |= build_pin_edits(written, on)
    try:
        return _record_override(edit_submitted_file(submitted, edits), Setting.PLACEMENT)
    except Refusal as refusal:
        detail, hint = f"it cannot be tied to {on}: {refusal.detail}", "name no machine, or change the file"
        raise Refusal("invalid_ensemble", detail, status=422, hint=hint) from refusal


def edit_submitted_file(submitted: SubmittedFile, edits: Mapping[KeyPath, object]) -> SubmittedFile:
    """Return the file with these values in its text. Raise Refusal if that makes it invalid."""
    if not edits:
        return submitted
    root, _ = unwrap_ensemble_data(parse_literal_yaml(submitted.text))
    text = set_yaml_values(submitted.text, {(*root, *path): value for path, value in edits.items()})
    # Its keys have been checked, and an edit may expand the anchors that excuse an unknown one.
    edited = (
        parse_ensemble_document(json.loads(text), stored=True)
        if submitted.is_canonical
        else parse_ensemble(text, stored=True)
    )
    if edited.errors:
        raise Refusal("invalid_ensemble", edited.errors[0].message, status=422)
    # The warnings keep the line numbers of the caller's file.
    parsed = replace(submitted.parsed, ensemble=edited.require_ensemble(), written=edited.written)
    return replace(submitted, parsed=parsed, text=text, unedited=submitted.original)


def override_max_runtime(submitted: SubmittedFile, max_runtime_s: float | None) -> SubmittedFile:
    """Return the file with the time limit of a request, if that has one."""
    if max_runtime_s is None:
        return submitted
    submitted = _record_override(submitted, Setting.MAX_RUNTIME)
    limited = apply_max_runtime(submitted.parsed.require_ensemble(), max_runtime_s)
    return replace(submitted, parsed=replace(submitted.parsed, ensemble=limited), unedited=submitted.original)


def _record_override(submitted: SubmittedFile, setting: Setting) -> SubmittedFile:
    overrides = {**submitted.overrides, setting: read_setting(submitted.original, setting)}
    return replace(submitted, overrides=overrides)


def apply_site_defaults(
    owner: Identity, ensemble: Ensemble, name_owners: NameOwners = NO_OWNERS
) -> tuple[Ensemble, list[Statement]]:
    """Return the ensemble with references resolved and defaults applied, and notices that describe the defaults."""
    ensemble = add_registry_logins(owner, ensemble)
    ensemble = resolve_disk_images(owner, ensemble, name_owners)
    ensemble = pin_dataset_versions(owner, ensemble, name_owners)
    ensemble = adopt_existing_volumes(owner, ensemble)
    ensemble, runtime_notices = apply_runtime_quota(owner, ensemble)

    uses_gpus = any(spec.resources.gpus for spec in ensemble.allocations.values())
    preferences = host_node().preferences if uses_gpus else {}
    # The preferences are in hours.
    default_s = 3_600 * preferences.get(GPU_SLEEP, 0.0)
    max_s = 3_600 * preferences.get(GPU_SLEEP_MAX, 0.0)
    ensemble, sleep_notices = apply_sleep_defaults(ensemble, default_s=default_s, max_s=max_s)
    return ensemble, runtime_notices + sleep_notices


def apply_max_runtime(ensemble: Ensemble, max_runtime_s: float | None) -> Ensemble:
    """Return the ensemble with this `max_runtime`, unless its own is shorter."""
    if max_runtime_s is None:
        return ensemble
    requested_ns = max(1, int(max_runtime_s * 10**9))
    return replace(ensemble, max_runtime_ns=min(ensemble.max_runtime_ns or requested_ns, requested_ns))


def apply_runtime_quota(owner: Identity, ensemble: Ensemble) -> tuple[Ensemble, list[Statement]]:
    """Return the ensemble, with the owner's quota as `max_runtime` if it has none, and notices about that."""
    limit = load_account_limits(owner)[0].running_time_s
    if limit is None or ensemble.max_runtime_ns:
        return ensemble, []
    return replace(ensemble, max_runtime_ns=limit * 10**9), [RuntimeQuotaApplied(limit)]


def build_pin_edits(ensemble: Ensemble, on: str) -> Edits:
    """Return the fields that tie a whole ensemble to a machine or site, whatever it says itself. Raise Refusal."""
    place = MachineNames().require_place(on)
    site, peer_id = ("", place.id) if len(place.peer_ids) == 1 else (place.site, "")
    edits: Edits = {
        ("nodes", name, "peer"): peer_id or None
        for name, node in ensemble.nodes.items()
        if node.peer not in (peer_id, *place.peer_ids)
    }
    if ensemble.site != site:
        edits["site",] = site or None
    return edits


def build_name_edits(ensemble: Ensemble, *, pinned: bool) -> Edits:
    """Return the ids for the names in `exclude_peers` and, unless it is `pinned` anyway, in `peer` and `site`.

    An unknown `peer` stays, as it may be the id of a machine that joins later. Raise Refusal for an ambiguous name.
    """
    names = MachineNames()

    def list_peer_ids(text: str) -> tuple[str, ...]:
        place = names.find_place(text) if text and not is_peer_id(text) else None
        return place.peer_ids if place else (text,)

    edits: Edits = {}
    excluded = [peer_id for text in ensemble.exclude_peers for peer_id in list_peer_ids(text)]
    if excluded != list(ensemble.exclude_peers):
        edits["exclude_peers",] = excluded
    if pinned:
        return edits
    if ensemble.site and not ensemble.site.startswith("did:"):
        edits["site",] = names.require_place(ensemble.site).site
    for name, node in ensemble.nodes.items():
        peer_ids = list_peer_ids(node.peer)
        peer_id = require_unique(peer_ids, node.peer, what="machines", spell=str, code="ambiguous_name")
        if peer_id and peer_id != node.peer:
            edits["nodes", name, "peer"] = peer_id
    return edits
