"""The message that is due for a part, made from the wishes of its instances.

A site of release 0.3 or later gets the whole wanted part. For an earlier one, the same wishes become its steps.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime

from capabilities.rules.version import is_version_at_least
from deployments.access.subnet.orchestrator import find_part_network_plan
from deployments.billing.cost.services.budgets import compute_budget_share_s
from deployments.lifecycle.allocation.rules.results import CHECKPOINT_SINCE, RESUME_SINCE
from deployments.lifecycle.version.selectors import load_scaled_ensemble
from deployments.models import STOPPING, Allocation, Part
from deployments.placement.services.commit import compute_start_deadline
from deployments.remote.messages import (
    AllocateRequest,
    CommitRequest,
    OfEpoch,
    PartHeader,
    PartRequest,
    StateRequest,
    WantedInstance,
)
from deployments.remote.rules.leases import PartLease
from deployments.remote.rules.parts import FORBIDDEN
from deployments.remote.rules.reports import ATTEMPTS_MAX
from deployments.remote.services.leases import load_part_lease
from deployments.remote.services.parts import (
    build_address_environment,
    choose_instance_desired,
    list_part_instances,
)
from deployments.remote.services.routing import build_instance_reference
from deployments.rules.paths import ALLOCATE, COMMIT, PART, REVERT, build_allocation_path, build_ensemble_path
from deployments.rules.pins import load_pins
from deployments.rules.sleep import SLEEP_SINCE
from deployments.rules.states import (
    ALLOCATION_TERMINAL,
    RESTORED_BY_NODE,
    UNWANTED,
    Desired,
    PartState,
    Resume,
)
from deployments.spec.ensemble.document import serialize_ensemble
from deployments.spec.ensemble.model import Ensemble
from deployments.spec.ensemble.parts import downgrade_for_release, extract_ensemble_part
from deployments.storage.volume.remote.selectors import map_to_provider_volume_names
from node.actors.rules.message import Message
from node.models import Peer
from node.volume.person_keys import PEOPLE_SINCE, derive_person_key


@dataclass(frozen=True, slots=True)
class DuePartMessage:
    """The behavior to call on a site, and its request."""

    behavior: str
    request: Message
    generation: int | None = None  # the site has reached it once it has answered
    commits: tuple[str, ...] = ()  # the keys of the instances for which it asks for room
    instance: Allocation | None = None  # the one that it concerns alone

    @property
    def payload(self) -> dict[str, object]:
        """The request with only the members that were given: an earlier release refuses those that it lacks."""
        return self.request.model_dump(mode="json", by_alias=True, exclude_unset=True, exclude_none=True)


def find_due_part_message(part: Part, now: datetime) -> DuePartMessage | None:
    """Return the message to send now, None if there is none."""
    if (
        part.next_at > now
        or part.state == PartState.REFUSED
        or (part.state == PartState.ENDED and not part.behind)
    ):
        return None
    lease = load_part_lease(part)
    if part.state in (PartState.REVERTING, PartState.ENDED):
        revert = DuePartMessage(
            REVERT, OfEpoch(ensemble_id=part.deployment_id, epoch=part.epoch), part.generation
        )
        return revert if part.whole else _build_part_request(part, lease, now)
    if part.behind and not lease.is_given_up(now):
        if part.whole:
            return _build_legacy_request(part, lease, now)
        # The right to the ensemble outlasts the one to send parts, and suffices to stop an instance.
        stop = _find_instance_request(part, UNWANTED) if part.problem.get(FORBIDDEN) else None
        return stop or _build_part_request(part, lease, now)
    return (
        None
        if part.state in (PartState.WANTED, PartState.ALLOCATING)
        else _build_state_request(part, lease, now, None)
    )


def _build_state_request(
    part: Part, lease: PartLease, now: datetime, generation: int | None
) -> DuePartMessage:
    request = StateRequest(
        epoch=part.epoch, lease_s=lease.compute_poll_lease_s(now), budget_s=compute_budget_share_s(part, now)
    )
    return DuePartMessage(f"{build_ensemble_path(part.deployment_id)}/state", request, generation)


def _build_part_request(part: Part, lease: PartLease, now: datetime) -> DuePartMessage:
    rows = list(
        list_part_instances(part).exclude(desired=Desired.RETIRE).select_related("node").defer("spec")
    )
    release = _load_site_release(part) if any(row.checkpoint or row.resume for row in rows) else ""
    instances = [_build_wanted_instance(row, release) for row in rows]
    held = tuple(
        row.pk for row, instance in zip(rows, instances, strict=True) if instance.desired is Desired.HOLD
    )
    is_wanted = any(instance.desired not in UNWANTED for instance in instances)
    deployment = part.deployment
    # The provider keeps a paused job. One without instances would never hear of the end.
    paused = instances and (deployment.asleep_at or deployment.paused or any(row.paused for row in rows))
    header, ensemble = _build_header_and_ensemble(part, rows if is_wanted else (), now)
    request = PartRequest(
        **header.model_dump(exclude_unset=True),
        generation=part.generation,
        instances=instances,
        ensemble=serialize_ensemble(ensemble) if ensemble and held else None,
        environment=build_address_environment(deployment) if is_wanted else {},
        lease_s=lease.seconds,
        person_name=_find_shared_owner_name(part) if held else None,
        network=find_part_network_plan(part),
        asleep=True if paused and is_version_at_least(_load_site_release(part), SLEEP_SINCE) else None,
    )
    return DuePartMessage(PART, request, part.generation, held)


def _build_wanted_instance(row: Allocation, release: str) -> WantedInstance:
    instance = WantedInstance(
        name=row.name,
        round=row.round,
        peer=row.node.peer_id,
        desired=choose_instance_desired(row),
        attempts=min(row.attempt, ATTEMPTS_MAX),
        desired_attempt=row.desired_attempt,
        leased=row.leased,
        current=row.current,
        spare=row.spare,
        checkpoint=row.checkpoint if is_version_at_least(release, CHECKPOINT_SINCE) else None,
        pins=load_pins(row.pins),
    )
    if row.resume in RESTORED_BY_NODE and is_version_at_least(release, RESUME_SINCE):
        instance.resume = Resume(row.resume)
        instance.continues = (row.results_since or 0) <= row.attempt
    return instance


def _load_site_release(part: Part) -> str:
    return Peer.objects.filter(did=part.site).values_list("version", flat=True).first() or ""


def _find_shared_owner_name(part: Part) -> str | None:
    return (
        str(part.deployment.owner) if Peer.objects.filter(did=part.site, gets_names=True).exists() else None
    )


def _build_legacy_request(part: Part, lease: PartLease, now: datetime) -> DuePartMessage:
    """Return the next message towards the wanted part for a site that cannot change a part."""
    if part.state == PartState.WANTED:
        rows = list(list_part_instances(part).filter(round=part.epoch).select_related("node").defer("spec"))
        header, ensemble = _build_header_and_ensemble(part, rows, now)
        commit = CommitRequest(
            **header.model_dump(exclude_unset=True),
            nonce=part.epoch,
            nodes={row.ensemble_node: row.node.peer_id for row in rows},
            ensemble=serialize_ensemble(ensemble) if ensemble else {},
            attempts={row.name: min(row.attempt, ATTEMPTS_MAX) for row in rows if row.attempt},
        )
        return DuePartMessage(COMMIT, commit, part.generation, tuple(row.pk for row in rows))
    if part.state == PartState.ALLOCATING:
        allocate = AllocateRequest(
            ensemble_id=part.deployment_id,
            epoch=part.epoch,
            environment=build_address_environment(part.deployment),
            lease_s=lease.seconds,
        )
        return DuePartMessage(ALLOCATE, allocate, part.generation)
    return _find_instance_request(part, Desired) or _build_state_request(part, lease, now, part.generation)


def _find_instance_request(part: Part, desired_states: Iterable[Desired]) -> DuePartMessage | None:
    """Return the message for an instance whose site does not know that its attempt has to end, if there is one."""
    unaware = list_part_instances(part).filter(
        STOPPING, desired__in=list(desired_states), generation__gt=part.observed_generation
    )
    if (row := unaware.exclude(status__in=ALLOCATION_TERMINAL).defer("spec").first()) is None:
        return None
    resumes = row.status == Allocation.Status.PENDING and not row.execution_id
    command = "shutdown" if row.desired in UNWANTED else "start" if resumes else "restart"
    return DuePartMessage(
        build_allocation_path(part.deployment_id, command), build_instance_reference(row, part), instance=row
    )


def _build_header_and_ensemble(
    part: Part, rows: Sequence[Allocation], now: datetime
) -> tuple[PartHeader, Ensemble | None]:
    """Return for whom a site runs these instances, and their part of the ensemble in the form for its release."""
    deployment = part.deployment
    header = PartHeader(ensemble_id=deployment.pk, epoch=part.epoch)
    ensemble = load_scaled_ensemble(deployment)
    placed = sorted((row for row in rows if row.ensemble_node in ensemble.nodes), key=lambda row: row.round)
    nodes = {row.ensemble_node: row.node for row in placed}
    if not nodes:
        return header, None
    release = _load_site_release(part)
    stored, expected = map_to_provider_volume_names(deployment, extract_ensemble_part(ensemble, nodes), nodes)
    header.name, header.deadline = deployment.name, compute_start_deadline(deployment, now)
    if is_version_at_least(release, PEOPLE_SINCE):
        header.person, header.volumes = derive_person_key(deployment.owner.did, part.site), expected
    return header, downgrade_for_release(stored, release)
