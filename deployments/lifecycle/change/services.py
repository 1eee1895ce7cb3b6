"""The next version of a deployment. It is checked as a submission is, and then handed to the engine."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime

from django.db import transaction

from capabilities.models import Identity
from capabilities.rules.full_disk import require_free_disk
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal, not_found
from deployments import gate
from deployments.access.open.claims import addresses_claim
from deployments.engine.advance import locked
from deployments.engine.update.changes import change_to, refuse_change, refuse_leaving_volumes
from deployments.engine.wishes import deployment_start
from deployments.given import completed
from deployments.lifecycle.chain.waits import with_results_again
from deployments.lifecycle.change.rights import Bounds, files_hand_over, is_guest
from deployments.lifecycle.change.rules.difference import Difference, difference, with_unreached
from deployments.lifecycle.change.selectors import entries_of, listed, with_files
from deployments.lifecycle.content.services import Counts, revised
from deployments.lifecycle.version.hours import hours_follow
from deployments.lifecycle.version.selectors import ensemble_in, wanted_in
from deployments.lifecycle.version.services import version_next
from deployments.models import Deployment, Version
from deployments.placement.bids.services.bidding import demand_of
from deployments.placement.bids.services.predecessors import replaced_by
from deployments.placement.quota.services import demand_in
from deployments.references import resolve_name_owners
from deployments.rules import states
from deployments.rules.references import NameOwners
from deployments.spec.ensemble import Parsed
from deployments.spec.ensemble.copies import names_adopted
from deployments.spec.ensemble.model import Ensemble
from deployments.storage.secret.generating import secrets_generate
from deployments.storage.volume.network_shares import read_versions, refuse_new_shares
from deployments.storage.volume.places import names_mounted
from deployments.storage.volume.services import refuse_second_writer
from deployments.storage.volume.told import Told, volumes_told
from deployments.submit import notices_record, refuse_unready
from node.machine.rules.resources import Resources, sum_resource_amounts
from node.machine.rules.succession import compute_resource_excess


@dataclass(frozen=True, slots=True)
class Change:
    """An ensemble that has been checked as the next version of a deployment, and how it differs from the wanted one.

    `volumes` are those that it mounts anew. `restores` is the number of the version that a rollback brings back.
    """

    deployment: Deployment
    author: Identity
    ensemble: Ensemble
    source: str
    difference: Difference
    volumes: list[Told]
    notices: list[str]
    parsed: Parsed | None
    name_owners: NameOwners
    restores: int | None = None


def change_of(
    deployment: Deployment,
    author: Identity,
    ensemble: Ensemble,
    *,
    source: str,
    parsed: Parsed | None = None,
    counts: Counts = Counts.SECRETS,
    recreate: Collection[str] = (),
) -> Change:
    """Check an ensemble as the next version. Raise Refusal if it could never run, or if its author may not write it."""
    refuse_change(deployment)
    if deployment.run_of:
        hint = (
            f"keep `schedule` in its file to change the schedule, or delete that first: {DMS} schedule delete"
        )
        raise Refusal("run_of_a_schedule", f"{deployment.name} is a run of a schedule", status=409, hint=hint)
    owner, wanted, guest = deployment.owner, ensemble_in(deployment.version_id), is_guest(deployment, author)
    ensemble = names_adopted(ensemble, wanted)
    if guest:
        files_hand_over(deployment, author, ensemble)
    ensemble = with_results_again(deployment, ensemble)
    # A rollback, a hook and scaling bring no file, so nobody has written the names again.
    name_owners = resolve_name_owners(
        owner, ensemble, NameOwners.parse(deployment.name_owners), reapplied=parsed is not None and not guest
    )
    config, notices = completed(owner, ensemble, name_owners)
    if guest:
        config = Bounds(deployment, author).demand(ensemble, config)
    refuse_unready(owner, deployment.orchestrator, config, name_owners)
    refuse_second_writer(owner, deployment.name, config, but=[deployment.pk, *deployment.predecessors])
    refuse_leaving_volumes(deployment, config)
    refuse_new_shares(config, read_versions([deployment]))
    known = {name for node in wanted.nodes for name in names_mounted(wanted, node)}
    volumes = [
        Told(one.name, one.exists) if guest else one  # the rest speaks of the owner's other volumes
        for one in volumes_told(owner, config, deployment.name)
        if one.name not in known
    ]
    made = revised(deployment, config, counts, recreate, name_owners)
    found = with_files(owner, difference(wanted, made.ensemble, causes=made.causes))
    if found and deployment.update_id:
        found = with_unreached(found, _behind(deployment))
    return Change(deployment, author, made.ensemble, source, found, volumes, notices, parsed, name_owners)


def _behind(deployment: Deployment) -> set[str]:
    """Return the allocations whose instance is not that of the wanted version."""
    wanted = wanted_in(deployment.version_id)
    running = deployment.allocations.filter(name__in=list(wanted)).values_list("name", "version")
    return {name for name, version in running if wanted_in(version)[name].hash != wanted[name].hash}


def change_apply(
    change: Change,
    *,
    now: datetime,
    note: str = "",
    canary: int = 0,
    deadline_s: float | None = None,
    base: int | None = None,
) -> Version | None:
    """Make a change the wanted version, and return that; None if nothing differs. An ended deployment starts again.

    Raise Refusal if the wanted version is no longer the one that the change was checked against, or is not `base`.
    """
    require_free_disk()
    author, ensemble = change.author, change.ensemble
    with transaction.atomic():
        deployment = lock(change.deployment)
        if deployment.version_id != change.deployment.version_id:
            raise _conflict(deployment, change.deployment.version.number)
        if change.name_owners.document() != change.deployment.name_owners:
            deployment.name_owners = change.name_owners.document()
            deployment.save(update_fields=["name_owners"])
        if not change.difference:
            if deployment.status in states.TERMINAL:
                deployment_start(
                    deployment.pk, actor=author.did, name=author.name, now=now, deadline_s=deadline_s
                )
                if ensemble.timing.hours:
                    hours_follow(deployment, ensemble)
            return None
        if base is not None and base != deployment.version.number:
            raise _conflict(deployment, base)
        work = gate.Work.of(deployment, ensemble)
        grown = compute_resource_excess(
            sum_resource_amounts(demand_of(work.ensemble).parts),
            sum_resource_amounts(demand_in(deployment).parts),
        )
        gate.admit(work, now, predecessors=replaced_by(deployment), charged=grown != Resources())
        version = version_next(
            deployment, ensemble, source=change.source, author=author.did, note=note, restores=change.restores
        )
        secrets_generate(deployment, ensemble, now)
        addresses_claim(deployment, ensemble)
        told = [] if deployment.status in states.TERMINAL else change.volumes  # a start tells them itself
        change_to(deployment, version, name=author.name, now=now, canary=canary, deadline_s=deadline_s)
        notices_record(
            deployment, ensemble, [*change.notices, *(one.sentence for one in told)], change.parsed
        )
    return version


def _conflict(deployment: Deployment, base: int) -> Refusal:
    """Return the refusal of a change that was made against another version than the wanted one."""
    [wanted] = entries_of(listed(deployment.versions.filter(pk=deployment.version_id)))
    detail = f"the change is based on version {base}, but {deployment.name} is at version {wanted.number}"
    if base < wanted.number:
        detail += f", which {wanted.author_name} has applied"
    old = deployment.versions.filter(number=base).values_list("pk", flat=True).first()
    if old and (words := difference(ensemble_in(old), ensemble_in(wanted.id)).words):
        detail += f"; they differ in {words}"
    return Refusal(
        "version_conflict",
        detail,
        status=409,
        hint=f"apply again with what you want to keep of: {DMS} history {deployment.pk[:8]} {base} {wanted.number}",
        version=wanted.number,
        author=wanted.author_name,
    )


def lock(deployment: Deployment) -> Deployment:
    """Return a deployment as it is now, locked until the transaction ends."""
    found = locked(deployment.pk)
    if found is None or found.delete_wanted:
        raise not_found("deployment", deployment.pk)
    return found
