"""The next version of a job that gets other limits. Nothing else changes."""

from dataclasses import replace

from capabilities.models import Identity
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.units import format_exact_size
from deployments.ensemble.parse import parse_ensemble
from deployments.ensemble.text.editing import (
    KeyPath,
    parse_literal_yaml,
    set_yaml_values,
    unwrap_ensemble_data,
)
from deployments.models import Deployment
from deployments.rules.overrides import Overrides, list_edited_settings, read_setting
from deployments.submission.submitted_file import parse_submitted_file
from deployments.submission.version_changes import ChangeTriggers
from deployments.updates.messages import JobLimits
from deployments.updates.services import VersionChange, build_version_change, load_stored_file
from deployments.versions.selectors import load_version_ensemble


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
