"""Validates a submitted ensemble, resolves who owns the secrets and data that it names, and stores it."""

import hashlib
import uuid
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from typing import Any

from django.db import transaction
from django.db.models import Q
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity, Team
from capabilities.people.naming import make_owner_key
from capabilities.rules.full_disk import require_free_disk
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from capabilities.rules.statements import Statement
from deployments.addresses.publishing import (
    claim_web_addresses,
    require_unclaimed_addresses,
    start_without_publications,
)
from deployments.allowances.rights import list_restriction_warnings, resolve_container_rights
from deployments.backups.recovery import list_recovery_warnings
from deployments.bids.services.bidding import compute_demand
from deployments.bids.services.constraints import build_ensemble_bid_request
from deployments.bids.services.rounds import list_local_nodes, select_sites_for_bids
from deployments.chains.waits import build_waiting_reason, build_waits
from deployments.costs.services.coverage import require_contract_capacity, require_usable_contracts
from deployments.datasets.selectors import get_mountable_dataset, iter_dataset_mounts
from deployments.ensemble.model import AllocationType, Ensemble
from deployments.ensemble.parse import EnsembleParseResult
from deployments.ensemble.problems import Problem
from deployments.ensemble.replica_expansion import apply_replica_counts
from deployments.ensemble.secrets import list_allocation_secrets
from deployments.ensemble.standby import list_standby_data_warnings
from deployments.images.services import find_disk_image, list_disk_image_names
from deployments.messages import After
from deployments.models import Dataset, Deployment, VmImage
from deployments.networks.selectors import find_sites_behind_routers, list_home_router_warnings
from deployments.queue.services.queue import require_queue_capacity
from deployments.quotas.services import require_within_limits
from deployments.rules.consent import Machines
from deployments.rules.container_rights import MAY_BE_TIGHT, is_affected_by_restrictions
from deployments.rules.events import EventKind
from deployments.rules.machines import MAY_BE_APART, can_share_network
from deployments.rules.names import derive_deployment_name, validate_deployment_name
from deployments.rules.references import NO_OWNERS, NameOwners
from deployments.secrets.generated import generate_missing_secrets
from deployments.secrets.rules.generated import is_generated_secret
from deployments.secrets.selectors import load_usable_secrets
from deployments.secrets.services import require_secrets
from deployments.services.stop import ADVANCE_TASK
from deployments.services.succession import lock_predecessors, record_succession
from deployments.services.timeline import broadcast_deployment_change, record_timeline_event
from deployments.statements.submission import FileWarning, KeyWithoutEffect, Submitted
from deployments.submission import gate
from deployments.submission.submitted_file import (
    SubmittedFile,
    apply_site_defaults,
    override_max_runtime,
    parse_submitted_file,
)
from deployments.submission.version_changes import resolve_image_tags
from deployments.uploads.services import require_uploaded_bundles, require_uploaded_checkpoints
from deployments.versions.services import create_version, schedule_running_hours
from deployments.volumes.checks import read_versions, require_external_volumes, require_no_new_network_shares
from deployments.volumes.descriptions import describe_volumes
from deployments.volumes.services import require_no_new_shared_writers, require_single_writer
from node.actors.idempotency import record_affected_work
from node.machines.rules.succession import Predecessors
from node.models import Node
from node.wake import enqueue_on_commit


def require_deployable(owner: Identity, node: Node, ensemble: Ensemble, name_owners: NameOwners) -> None:
    """Raise Refusal if the ensemble has a schedule or disallowed options, or lacks files, secrets or contracts."""
    if ensemble.timing.schedule:
        raise Refusal(
            "ensemble_has_schedule",
            "the file has a `schedule`, so it is no single deployment",
            status=422,
            hint=f"{DMS} deploy makes a schedule of it, as /dms/node/deployment/schedule/set does",
        )
    gate.require_allowances(gate.AdmissionRequest(owner=owner, node=node, ensemble=ensemble))
    require_uploaded_bundles(owner, ensemble)
    require_secrets(owner, ensemble, name_owners)
    require_usable_contracts(ensemble.contracts, timezone.now())


def resolve_deadline_s(requested: float | None) -> float:
    """Return the seconds that a deployment has to reach Running. Raise Refusal if `requested` is out of range."""
    seconds = NUMBERS.deployment_deadline_s if requested is None else requested
    if not NUMBERS.deployment_min_time_s <= seconds <= NUMBERS.deployment_deadline_max_s or seconds <= 0:
        raise Refusal(
            "deadline_out_of_range",
            f"a deadline of {seconds:g} s is not possible",
            hint=f"give more than {NUMBERS.deployment_min_time_s:g} and at most "
            f"{NUMBERS.deployment_deadline_max_s:g} seconds",
        )
    return seconds


def submit_deployment(
    *,
    owner: Identity,
    node: Node,
    ensemble: str | Mapping[str, Any] | SubmittedFile,
    now: datetime,
    deadline_s: float | None = None,
    name: str = "",
    note: str = "",
    queue: bool = False,
    queue_s: float | None = None,
    max_runtime_s: float | None = None,
    team: Team | None = None,
    replace_same: bool = False,
    pull: bool = False,
    machines: Machines = Machines.ANY,
    series: str = "",
    after: Sequence[After] = (),
    checkpoints: Mapping[str, str] | None = None,
    wake_engine: bool = True,
) -> Deployment:
    """Store a deployment and enqueue its first engine pass. Raise Refusal, with all reasons, if it can never run.

    `replace_same`: replace the owner's deployments of the same name. They stop once the new one is prepared.
    `pull`: use the images that the tags currently point to in their registries.
    `series`: the array or schedule that this run belongs to; see `Deployment.series`.
    `after`: wait for these deployments or arrays to end, and then join the queue.
    `checkpoints`: by allocation, the uploaded version of results that it continues with.
    `wake_engine`: if false, the caller enqueues the first pass, for several deployments at once.
    """
    require_free_disk()
    submitted = ensemble if isinstance(ensemble, SubmittedFile) else parse_submitted_file(ensemble)
    submitted = override_max_runtime(submitted, max_runtime_s)
    config = submitted.parsed.require_ensemble()
    name_owners = resolve_name_owners(owner, config, submitted.name_owners)
    config, default_notices = apply_site_defaults(owner, config, name_owners)
    require_deployable(owner, node, config, name_owners)
    require_uploaded_checkpoints(owner, config, checkpoints or {})
    if pull:
        # This contacts registries, so it must stay outside the transaction.
        config = resolve_image_tags(owner, config)

    deadline_s = resolve_deadline_s(deadline_s)
    queue = queue or bool(after)
    queue_until = None
    if queue:
        queue_until = now + timedelta(seconds=resolve_queue_timeout_s(queue_s))
        require_queue_capacity(node, owner)

    deployment_name = derive_deployment_name(config, name)
    if not series:
        deployment_name = validate_deployment_name(deployment_name)
    waits = build_waits(owner, deployment_name, config, after)
    if not series:  # a schedule or an array was checked when it was stored
        replaced = Deployment.objects.filter(owner=owner, name=deployment_name) if replace_same else ()
        require_no_new_network_shares(config, read_versions(replaced))
        require_no_new_shared_writers(config, read_versions(replaced))
        require_external_volumes(owner, config)
    if not replace_same:
        require_single_writer(owner, deployment_name, config)
        require_unclaimed_addresses(owner, deployment_name, config)
    volumes = describe_volumes(owner, config, deployment_name)
    demand = compute_demand(apply_replica_counts(config))

    with transaction.atomic():
        # Lock the predecessors before admission: the quota check counts their resources as available to the new
        # deployment, so a concurrent submission must not replace them in the meantime.
        predecessors = lock_predecessors(owner, deployment_name) if replace_same else []
        predecessor_ids = [predecessor.pk for predecessor in predecessors]
        admission = gate.AdmissionRequest(
            owner=owner, node=node, ensemble=config, name=deployment_name, machines=machines, team=team
        )
        if waits:
            # Admission runs when the wait is over. For now, refuse only what could never fit the quota.
            require_within_limits(owner, demand, config.max_runtime_s)
        else:
            gate.require_admission(admission, now, predecessors=predecessor_ids)
        if not any(spec.peer for spec in config.nodes.values()):
            contract_dids = {contract.did for contract in config.contracts.values()}
            require_contract_capacity(
                contract_dids, demand.parts, Predecessors(frozenset(predecessor_ids)), empty=queue
            )

        deployment_id = hashlib.sha256(f"{node.peer_id}{uuid.uuid1()}".encode()).hexdigest()
        deployment = Deployment.objects.create(
            id=deployment_id,
            version=create_version(
                deployment_id,
                1,
                config,
                source=submitted.text,
                author=owner.did,
                note=note,
                overrides=submitted.overrides,
            ),
            predecessors=predecessor_ids,
            owner=owner,
            team=team,
            machines=machines,
            orchestrator=node,
            name=deployment_name,
            name_owners=name_owners.document(),
            series=series,
            first_checkpoints=dict(checkpoints) if checkpoints else None,
            metadata=dict(config.metadata),
            only_tasks=all(spec.type == AllocationType.TASK for spec in config.allocations.values()),
            demand=demand.document(),
            on_demand=config.on_demand,
            awaits=True if waits else None,
            queue_wanted=queue,
            queue_until=queue_until,
            deadline_at=now + timedelta(seconds=deadline_s),
            deadline_s=deadline_s,
            created_at=now,
            updated_at=now,
        )
        record_timeline_event(
            deployment, EventKind.STATUS, Submitted(str(owner)), actor=owner.did, to=deployment.status
        )
        record_affected_work(deployment.pk)
        if waits:
            deployment.waits.add(*waits, bulk=False)
            deployment.set_reason(build_waiting_reason(waits))
            deployment.save(update_fields=["reason", "reason_code", "reason_fields"])
        generate_missing_secrets(deployment, config, now)
        claim_web_addresses(deployment, config)
        record_version_notices(deployment, config, default_notices, submitted.parsed)
        for volume in volumes:
            record_timeline_event(deployment, EventKind.NOTICE, volume.statement, volume=volume.document())
        record_succession(deployment, predecessors)
        if not predecessors:  # otherwise the engine transfers them once the predecessors have ended
            start_without_publications(deployment, config, now)
        if config.timing.hours:
            schedule_running_hours(deployment, config)
        broadcast_deployment_change(deployment)
        if wake_engine:
            # A worker cannot see the new rows before the commit.
            enqueue_on_commit(ADVANCE_TASK, deployment.pk, queue="orchestrator")
    return deployment


def list_submission_warnings(
    owner: Identity, submitted: SubmittedFile, *, own_only: bool = False
) -> tuple[Problem, ...]:
    """Return the warnings about an ensemble that has not been placed yet. With `own_only` it stays on this site."""
    ensemble = submitted.parsed.require_ensemble()
    warnings = list(submitted.parsed.all_warnings)
    if len(ensemble.nodes) > 1 and gate.may_run_elsewhere(owner, ensemble):
        if not _can_all_share_network():
            warnings.append(MAY_BE_APART)
        elif not own_only:
            warnings += _list_possible_home_router_warnings(owner, ensemble)
    if any(map(is_affected_by_restrictions, ensemble.allocations.values())):
        restricted_nodes = [
            node for node in list_local_nodes() if not resolve_container_rights(node, owner).are_default
        ]
        warnings += list_restriction_warnings(restricted_nodes, owner)
        if not own_only:
            bid_request = build_ensemble_bid_request(owner, ensemble, derive_deployment_name(ensemble))
            reachable_sites, _ = select_sites_for_bids(bid_request, owner)
            if reachable_sites:
                warnings.append(MAY_BE_TIGHT)
    return tuple(warnings)


def _list_possible_home_router_warnings(owner: Identity, ensemble: Ensemble) -> list[Problem]:
    """Return a warning if the bids could spread the ensemble over this site and others behind home routers."""
    if not (sites_behind_routers := find_sites_behind_routers()):
        return []
    bid_request = build_ensemble_bid_request(owner, ensemble, derive_deployment_name(ensemble))
    pinned_peers = {node.peer for node in bid_request.nodes}
    if bid_request.site or (len(pinned_peers) == 1 and all(pinned_peers)):
        return []
    asked_sites, _ = select_sites_for_bids(bid_request, owner)
    return list_home_router_warnings({"", *(sites_behind_routers.keys() & asked_sites)})


def _can_all_share_network() -> bool:
    """Return whether all machines can share a private network, as far as is known before their bids."""
    nodes = Node.known.filter(Q(site="") | ~Q(router_engine=""), lost_at=None, left_at=None)
    engines = nodes.values_list("router_engine", flat=True)
    return can_share_network(list(engines))


def resolve_queue_timeout_s(requested: float | None) -> float:
    """Return the seconds that a deployment may stay queued. Raise Refusal if `requested` is out of range."""
    seconds = NUMBERS.queue_wait_s if requested is None else requested
    if not 0 < seconds <= NUMBERS.queue_wait_max_s:
        raise Refusal(
            "queue_time_out_of_range",
            f"waiting {seconds:g} s in the queue is not possible",
            hint=f"give more than 0 and at most {NUMBERS.queue_wait_max_s:g} seconds",
        )
    return seconds


def record_version_notices(
    deployment: Deployment,
    ensemble: Ensemble,
    default_notices: Iterable[Statement],
    parsed: EnsembleParseResult | None,
) -> None:
    """Record timeline notices for a version: applied defaults, warnings, and fields that have no effect."""
    warnings = (
        *list_standby_data_warnings(ensemble),
        *list_recovery_warnings(deployment, ensemble),
    )
    for event in (*default_notices, *(FileWarning(warning.message, warning.path) for warning in warnings)):
        record_timeline_event(deployment, EventKind.NOTICE, event)
    if parsed:
        for problem in parsed.effects.idle:
            event = KeyWithoutEffect(problem.path, problem.message)
            record_timeline_event(deployment, EventKind.NOTICE, event, in_vain=True)


def resolve_name_owners(
    person: Identity, ensemble: Ensemble, stored: NameOwners = NO_OWNERS, *, reapplied: bool = False
) -> NameOwners:
    """Return the owner of each name that the ensemble references. Owners in `stored` take precedence.

    Unknown and ambiguous names are omitted; submission refuses them later. With `reapplied`, a stored name may
    switch to the person's own resource, or to a secret of their team, but never to another person's.
    """
    secrets = _resolve_secret_owners(person, ensemble)
    mounts = iter_dataset_mounts(ensemble.allocations.values())
    unpinned_names = {mount.dataset.partition("@")[0] for mount in mounts if not mount.digest}
    datasets = _resolve_owners(unpinned_names, partial(get_mountable_dataset, person))
    disk_images = _resolve_owners(list_disk_image_names(ensemble), partial(find_disk_image, person))
    owners = NameOwners(secrets, datasets, disk_images) | stored
    if reapplied:
        owners |= NameOwners(
            secrets, _filter_owned_by(person, datasets), _filter_owned_by(person, disk_images)
        )
    return owners


def _resolve_secret_owners(person: Identity, ensemble: Ensemble) -> dict[str, str]:
    names: set[str] = set()
    for spec in ensemble.allocations.values():
        # No container sees a registry login, and any login pulls the same image.
        workload = replace(spec.workload, registry_login=None)
        names |= list_allocation_secrets(replace(spec, workload=workload))
    usable = load_usable_secrets(person).found if names else {}
    existing = {name: usable[name].owner_key for name in names & usable.keys()}
    generated = {name: make_owner_key(person) for name in names if is_generated_secret(name)}
    return existing | generated


def _resolve_owners(names: Iterable[str], find: Callable[[str], Dataset | VmImage | None]) -> dict[str, str]:
    owners = {}
    for name in names:
        try:
            row = find(name)
        except Refusal:
            continue
        if row is not None:
            owners[name] = make_owner_key(row.owner)
    return owners


def _filter_owned_by(person: Identity, owners: Mapping[str, str]) -> dict[str, str]:
    return {name: owner for name, owner in owners.items() if owner == make_owner_key(person)}
