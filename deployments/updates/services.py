"""The next version of a deployment. It is checked as a submission is, and then handed to the engine."""

from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime

from django.db import transaction
from django.db.models import Q

from capabilities.models import Identity
from capabilities.rules.full_disk import require_free_disk
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from capabilities.rules.statements import Statement
from deployments.addresses.publishing import claim_web_addresses
from deployments.bids.services.bidding import compute_demand
from deployments.bids.services.predecessors import list_pending_predecessors
from deployments.chains.waits import remount_awaited_results
from deployments.engine.advance import lock_deployment
from deployments.engine.desired_state import start_ended_deployment
from deployments.engine.update.changes import (
    require_changeable,
    require_running_at_site,
    require_volumes_follow,
    start_version_change,
)
from deployments.ensemble.model import Ensemble
from deployments.ensemble.parse import EnsembleParseResult
from deployments.ensemble.replica_expansion import adopt_running_names
from deployments.models import Deployment, Version
from deployments.quotas.services import load_deployment_demand
from deployments.rules import states
from deployments.rules.overrides import Overrides
from deployments.rules.references import NameOwners
from deployments.secrets.generated import generate_missing_secrets
from deployments.shells.job_start import require_closed_shells
from deployments.submission import gate
from deployments.submission.kept_options import StoredFile
from deployments.submission.services import record_version_notices, require_deployable, resolve_name_owners
from deployments.submission.submitted_file import apply_site_defaults
from deployments.submission.version_changes import ChangeTriggers, assign_revisions
from deployments.updates.rights import GuestPermissions, is_guest_author, transfer_uploads_to_owner
from deployments.updates.rules.difference import (
    Difference,
    diff_ensembles,
    mark_outdated_allocations,
)
from deployments.updates.selectors import (
    add_changed_file_names,
    build_history_entries,
    defer_version_documents,
)
from deployments.versions.selectors import load_version_allocations, load_version_ensemble
from deployments.versions.services import create_next_version, schedule_running_hours
from deployments.volumes.checks import read_versions, require_external_volumes, require_no_new_network_shares
from deployments.volumes.descriptions import VolumeDescription, describe_volumes
from deployments.volumes.homes import list_mounted_volume_names
from deployments.volumes.services import require_no_new_shared_writers, require_single_writer
from node.machines.rules.resources import Resources, sum_resource_amounts
from node.machines.rules.succession import compute_resource_excess


@dataclass(frozen=True, slots=True)
class VersionChange:
    """An ensemble that has been checked as the next version of a deployment, and how it differs from the wanted one.

    `volumes` are those that it mounts anew. `restores` is the number of the version that a rollback brings back.
    `overrides` is None if they stay as they are. `kept_options` has a note for each one that the file has inherited.
    """

    deployment: Deployment
    author: Identity
    ensemble: Ensemble
    source: str
    difference: Difference
    volumes: list[VolumeDescription]
    notices: list[Statement]
    parsed: EnsembleParseResult | None
    name_owners: NameOwners
    restores: int | None = None
    overrides: Overrides | None = None
    kept_options: tuple[str, ...] = ()

    @property
    def viewer(self) -> Identity | None:
        """The only reader of a refusal. A change without a file may come from a hook, which keeps it for others."""
        return self.author if self.parsed else None


def load_stored_file(deployment: Deployment, version: Version) -> StoredFile:
    """Return a version with the settings that options have overridden."""
    ensemble = load_version_ensemble(version.pk)
    return StoredFile.load(deployment.owner, ensemble, version.source, version.overrides)


def build_version_change(
    deployment: Deployment,
    author: Identity,
    ensemble: Ensemble,
    *,
    source: str,
    parsed: EnsembleParseResult | None = None,
    triggers: ChangeTriggers = ChangeTriggers.SECRETS,
    recreate: Collection[str] = (),
) -> VersionChange:
    """Check an ensemble as the next version. Raise Refusal if it could never run, or if its author may not write it."""
    require_changeable(deployment)
    if deployment.parent_schedule_id:
        hint = f"keep `schedule` in its file to change the schedule, or delete that first: {DMS} schedules delete"
        raise Refusal("run_of_a_schedule", f"{deployment.name} is a run of a schedule", status=409, hint=hint)
    owner, wanted, guest = (
        deployment.owner,
        load_version_ensemble(deployment.version_id),
        is_guest_author(deployment, author),
    )
    ensemble = adopt_running_names(ensemble, wanted)
    if guest:
        transfer_uploads_to_owner(deployment, author, ensemble)
    ensemble = remount_awaited_results(deployment, ensemble, viewer=author if parsed else None)
    # A rollback, a hook and scaling bring no file, so nobody has written the names again.
    name_owners = resolve_name_owners(
        owner, ensemble, NameOwners.parse(deployment.name_owners), reapplied=parsed is not None and not guest
    )
    config, notices = apply_site_defaults(owner, ensemble, name_owners)
    if guest:
        config = GuestPermissions(deployment, author).enforce(ensemble, config)
    require_deployable(owner, deployment.orchestrator, config, name_owners)
    require_single_writer(
        owner, deployment.name, config, excluded_ids=[deployment.pk, *deployment.predecessors]
    )
    require_volumes_follow(deployment, config)
    require_running_at_site(deployment, config)
    require_no_new_network_shares(config, read_versions([deployment]))
    require_no_new_shared_writers(config, read_versions([deployment]))
    if parsed:  # without a new file, the deployment keeps the volumes that it was accepted with
        require_external_volumes(owner, config)
    mounted = {name for node in wanted.nodes for name in list_mounted_volume_names(wanted, node)}
    volumes = [
        VolumeDescription(volume.name, volume.exists)
        if guest
        else volume  # the rest speaks of the owner's other volumes
        for volume in describe_volumes(owner, config, deployment.name)
        if volume.name not in mounted
    ]
    revision = assign_revisions(deployment, config, triggers, recreate, name_owners)
    diff = add_changed_file_names(owner, diff_ensembles(wanted, revision.ensemble, causes=revision.causes))
    if diff and deployment.update_id:
        diff = mark_outdated_allocations(diff, _list_outdated_allocations(deployment))
    return VersionChange(
        deployment, author, revision.ensemble, source, diff, volumes, notices, parsed, name_owners
    )


def _list_outdated_allocations(deployment: Deployment) -> set[str]:
    """Return the allocations whose instance is not that of the wanted version."""
    wanted = load_version_allocations(deployment.version_id)
    running = deployment.allocations.filter(name__in=list(wanted)).values_list("name", "version")
    return {
        name for name, version in running if load_version_allocations(version)[name].hash != wanted[name].hash
    }


def apply_version_change(
    change: VersionChange,
    *,
    now: datetime,
    note: str = "",
    canary: int = 0,
    deadline_s: float | None = None,
    base: int | None = None,
    resume: bool | None = None,
    queue: bool = False,
) -> Version | None:
    """Make a change the wanted version, and return that; None if nothing differs. An ended deployment starts again.

    Raise Refusal if the wanted version is no longer the one that the change was checked against, or is not `base`.
    """
    require_free_disk()
    author, ensemble = change.author, change.ensemble
    with transaction.atomic():
        deployment = lock_existing_deployment(change.deployment)
        # Before the admission, because a shell uses the quota that its job needs.
        require_closed_shells(Q(job__deployment=deployment))
        if deployment.version_id != change.deployment.version_id:
            raise _build_conflict_refusal(deployment, change.deployment.version.number)
        if change.name_owners.document() != change.deployment.name_owners:
            deployment.name_owners = change.name_owners.document()
            deployment.save(update_fields=["name_owners"])
        if not change.difference:
            if deployment.status in states.TERMINAL:
                start_ended_deployment(
                    deployment.pk,
                    actor=author.did,
                    name=author.name,
                    now=now,
                    deadline_s=deadline_s,
                    queue=queue,
                    resume=resume,
                    viewer=change.viewer,
                )
                if ensemble.timing.hours:
                    schedule_running_hours(deployment, ensemble)
            return None
        if base is not None and base != deployment.version.number:
            raise _build_conflict_refusal(deployment, base)
        work = gate.AdmissionRequest.from_deployment(deployment, ensemble)
        grown = compute_resource_excess(
            sum_resource_amounts(compute_demand(work.ensemble).parts),
            sum_resource_amounts(load_deployment_demand(deployment).parts),
        )
        gate.require_admission(
            work, now, predecessors=list_pending_predecessors(deployment), adds_cost=grown != Resources()
        )
        version = create_next_version(
            deployment,
            ensemble,
            source=change.source,
            author=author.did,
            note=note,
            restores=change.restores,
            overrides=change.overrides,
        )
        generate_missing_secrets(deployment, ensemble, now)
        claim_web_addresses(deployment, ensemble)
        new_volumes = (
            [] if deployment.status in states.TERMINAL else change.volumes
        )  # a start tells them itself
        start_version_change(
            deployment,
            version,
            name=author.name,
            now=now,
            canary=canary,
            deadline_s=deadline_s,
            resume=resume,
            queue=queue,
            viewer=change.viewer,
        )
        record_version_notices(
            deployment,
            ensemble,
            [*change.notices, *(volume.statement for volume in new_volumes)],
            change.parsed,
        )
    return version


def _build_conflict_refusal(deployment: Deployment, base: int) -> Refusal:
    """Return the refusal of a change that was made against another version than the wanted one."""
    [wanted] = build_history_entries(
        defer_version_documents(deployment.versions.filter(pk=deployment.version_id))
    )
    detail = f"the change is based on version {base}, but {deployment.name} is at version {wanted.number}"
    if base < wanted.number:
        detail += f", which {wanted.author_name} has applied"
    old = deployment.versions.filter(number=base).values_list("pk", flat=True).first()
    if old and (
        summary := diff_ensembles(load_version_ensemble(old), load_version_ensemble(wanted.id)).words
    ):
        detail += f"; they differ in {summary}"
    return Refusal(
        "version_conflict",
        detail,
        status=409,
        hint="apply again with what you want to keep of: "
        f"{DMS} deployments history {deployment.pk[:8]} {base} {wanted.number}",
        version=wanted.number,
        author=wanted.author_name,
    )


def lock_existing_deployment(deployment: Deployment) -> Deployment:
    """Return a deployment as it is now, locked until the transaction ends."""
    row = lock_deployment(deployment.pk)
    if row is None or row.delete_wanted:
        raise not_found("deployment", deployment.pk)
    return row
