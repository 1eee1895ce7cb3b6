"""The message that is due for a part, made from the wishes of its instances.

A site of release 0.3 or later gets the whole wanted part. For an earlier one, the same wishes become its steps.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime

from capabilities.rules.version import is_version_at_least
from deployments.access.subnet.orchestrator import plan_for
from deployments.billing.cost.services.budgets import compute_budget_share_s
from deployments.lifecycle.sleep.rules import SLEEP_SINCE
from deployments.lifecycle.version.selectors import ensemble_now
from deployments.models import STOPPING, Allocation, Part
from deployments.placement.services.commit import deadline_of
from deployments.remote.messages import (
    AllocateRequest,
    CommitRequest,
    OfEpoch,
    PartOf,
    PartRequest,
    StateRequest,
    WantedInstance,
)
from deployments.remote.rules.leases import Lease
from deployments.remote.rules.offline import OFFLINE_SINCE
from deployments.remote.rules.parts import FORBIDDEN
from deployments.remote.rules.reports import ATTEMPTS_MAX
from deployments.remote.rules.wishes import wish_sent
from deployments.remote.services.leases import lease_of
from deployments.remote.services.parts import environment_of, instances_of
from deployments.remote.services.routing import naming
from deployments.rules.paths import ALLOCATE, COMMIT, PART, REVERT, ensemble_path, path_at
from deployments.rules.states import ALLOCATION_TERMINAL, UNWANTED, Desired, PartState
from deployments.spec.ensemble.document import ensemble_document
from deployments.spec.ensemble.model import Ensemble
from deployments.spec.ensemble.parts import for_release, part_of
from deployments.storage.volume.remote.selectors import as_stored
from node.actors.rules.message import Message
from node.models import Peer
from node.volume.person_keys import PEOPLE_SINCE, derive_person_key


@dataclass(frozen=True, slots=True)
class Due:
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


def message_due(part: Part, now: datetime) -> Due | None:
    """Return the message to send now, None if there is none."""
    if (
        part.next_at > now
        or part.state == PartState.REFUSED
        or (part.state == PartState.ENDED and not part.behind)
    ):
        return None
    lease = lease_of(part)
    if part.state in (PartState.REVERTING, PartState.ENDED):
        revert = Due(REVERT, OfEpoch(ensemble_id=part.deployment_id, epoch=part.epoch), part.generation)
        return revert if part.whole else _wanted_part(part, lease, now)
    if part.behind and not lease.given_up(now):
        if part.whole:
            return _step(part, lease, now)
        # The right to the ensemble outlasts the one to send parts, and suffices to stop an instance.
        stop = _for_one(part, UNWANTED) if part.problem.get(FORBIDDEN) else None
        return stop or _wanted_part(part, lease, now)
    return None if part.state in (PartState.WANTED, PartState.ALLOCATING) else _state(part, lease, now, None)


def _state(part: Part, lease: Lease, now: datetime, generation: int | None) -> Due:
    request = StateRequest(
        epoch=part.epoch, lease_s=lease.asked(now), budget_s=compute_budget_share_s(part, now)
    )
    return Due(f"{ensemble_path(part.deployment_id)}/state", request, generation)


def _wanted_part(part: Part, lease: Lease, now: datetime) -> Due:
    rows = list(instances_of(part).exclude(desired=Desired.RETIRE).select_related("node").defer("spec"))
    wishes = [
        WantedInstance(
            name=row.name,
            round=row.round,
            peer=row.node.peer_id,
            desired=wish_sent(Desired(row.desired), row.status),
            attempts=min(row.attempt, ATTEMPTS_MAX),
            desired_attempt=row.desired_attempt,
            leased=row.leased,
            current=row.current,
            spare=row.spare,
            checkpoint=row.checkpoint
            if row.checkpoint and is_version_at_least(_release(part), OFFLINE_SINCE)
            else None,
        )
        for row in rows
    ]
    held = tuple(row.pk for row, wish in zip(rows, wishes, strict=True) if wish.desired is Desired.HOLD)
    goes_on = any(wish.desired not in UNWANTED for wish in wishes)
    deployment = part.deployment
    # The provider keeps a paused job. One without instances would never hear of the end.
    paused = wishes and (deployment.asleep_at or deployment.paused or any(row.paused for row in rows))
    common, ensemble = _described(part, rows if goes_on else (), now)
    request = PartRequest(
        **common.model_dump(exclude_unset=True),
        generation=part.generation,
        instances=wishes,
        ensemble=ensemble_document(ensemble) if ensemble and held else None,
        environment=environment_of(deployment) if goes_on else {},
        lease_s=lease.seconds,
        person_name=_name_told(part) if held else None,
        network=plan_for(part),
        asleep=True if paused and is_version_at_least(_release(part), SLEEP_SINCE) else None,
    )
    return Due(PART, request, part.generation, held)


def _release(part: Part) -> str:
    return Peer.objects.filter(did=part.site).values_list("version", flat=True).first() or ""


def _name_told(part: Part) -> str | None:
    return (
        str(part.deployment.owner) if Peer.objects.filter(did=part.site, gets_names=True).exists() else None
    )


def _step(part: Part, lease: Lease, now: datetime) -> Due:
    """Return the next message towards the wanted part for a site that cannot change a part."""
    if part.state == PartState.WANTED:
        rows = list(instances_of(part).filter(round=part.epoch).select_related("node").defer("spec"))
        common, ensemble = _described(part, rows, now)
        commit = CommitRequest(
            **common.model_dump(exclude_unset=True),
            nonce=part.epoch,
            nodes={row.ensemble_node: row.node.peer_id for row in rows},
            ensemble=ensemble_document(ensemble) if ensemble else {},
            attempts={row.name: min(row.attempt, ATTEMPTS_MAX) for row in rows if row.attempt},
        )
        return Due(COMMIT, commit, part.generation, tuple(row.pk for row in rows))
    if part.state == PartState.ALLOCATING:
        allocate = AllocateRequest(
            ensemble_id=part.deployment_id,
            epoch=part.epoch,
            environment=environment_of(part.deployment),
            lease_s=lease.seconds,
        )
        return Due(ALLOCATE, allocate, part.generation)
    return _for_one(part, Desired) or _state(part, lease, now, part.generation)


def _for_one(part: Part, wishes: Iterable[Desired]) -> Due | None:
    """Return the message for an instance whose site does not know that its attempt has to end, if there is one."""
    unaware = instances_of(part).filter(
        STOPPING, desired__in=list(wishes), generation__gt=part.observed_generation
    )
    if (row := unaware.exclude(status__in=ALLOCATION_TERMINAL).defer("spec").first()) is None:
        return None
    resumes = row.status == Allocation.Status.PENDING and not row.execution_id
    verb = "shutdown" if row.desired in UNWANTED else "start" if resumes else "restart"
    return Due(path_at(part.deployment_id, verb), naming(row, part), instance=row)


def _described(part: Part, rows: Sequence[Allocation], now: datetime) -> tuple[PartOf, Ensemble | None]:
    """Return for whom a site runs these instances, and their part of the ensemble in the form for its release."""
    deployment = part.deployment
    common = PartOf(ensemble_id=deployment.pk, epoch=part.epoch)
    ensemble = ensemble_now(deployment)
    placed = sorted((row for row in rows if row.ensemble_node in ensemble.nodes), key=lambda row: row.round)
    nodes = {row.ensemble_node: row.node for row in placed}
    if not nodes:
        return common, None
    release = _release(part)
    stored, expected = as_stored(deployment, part_of(ensemble, nodes), nodes)
    common.name, common.deadline = deployment.name, deadline_of(deployment, now)
    if is_version_at_least(release, PEOPLE_SINCE):
        common.person, common.volumes = derive_person_key(deployment.owner.did, part.site), expected
    return common, for_release(stored, release)
