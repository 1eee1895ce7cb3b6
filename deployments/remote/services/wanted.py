"""The message that is due for a part, made from the wishes of its instances.

A site of release 0.3 gets the whole wanted part. For an earlier one, the same wishes become its steps.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from capabilities.rules.version import reaches
from deployments.ensemble.parts import for_release, part_of
from deployments.models import Allocation, Part
from deployments.placement.services.commit import deadline_of
from deployments.remote.messages import WantedInstance
from deployments.remote.rules.leases import Lease
from deployments.remote.rules.wishes import wish_sent
from deployments.remote.services.leases import lease_of
from deployments.remote.services.parts import environment_of, instances_of
from deployments.rules.paths import ensemble_path, path_at
from deployments.rules.states import ALLOCATION_TERMINAL, UNWANTED, Desired, PartState
from deployments.version.selectors import ensemble_in
from deployments.volume.remote.selectors import as_stored
from node.models import Peer
from node.volume.people import PEOPLE_SINCE, person_key

PART: Final = "/dms/deployment/part"
COMMIT, ALLOCATE, REVERT = "/dms/deployment/commit", "/dms/deployment/allocate", "/dms/deployment/revert"


@dataclass(frozen=True, slots=True)
class Message:
    """The behavior to call on a site, and its request."""

    behavior: str
    payload: dict[str, Any]
    generation: int | None = None  # the site has reached it once it has answered
    commits: tuple[str, ...] = ()  # the keys of the instances for which it asks for room
    instance: Allocation | None = None  # the one that it concerns alone


def message_due(part: Part, now: datetime) -> Message | None:
    """Return the message to send now, None if there is none."""
    common = {"EnsembleID": part.deployment_id, "Epoch": part.epoch}
    lease = lease_of(part)
    if part.state in (PartState.REVERTING, PartState.ENDED):
        if part.next_at > now or (part.state == PartState.ENDED and not part.behind):
            return None
        return Message(REVERT, common, part.generation) if part.whole else _wanted_part(part, lease, now)
    if part.state == PartState.REFUSED:
        return None
    if part.behind and not lease.given_up(now):
        return _step(part, lease, now) if part.whole else _wanted_part(part, lease, now)
    if part.next_at > now or part.state in (PartState.WANTED, PartState.ALLOCATING):
        return None
    return _state(part, lease, now, None)


def _state(part: Part, lease: Lease, now: datetime, generation: int | None) -> Message:
    seconds = lease.asked(now)
    asked = {"Epoch": part.epoch} | ({} if seconds is None else {"LeaseSeconds": seconds})
    return Message(f"{ensemble_path(part.deployment_id)}/state", asked, generation)


def _wanted_part(part: Part, lease: Lease, now: datetime) -> Message:
    rows = list(instances_of(part).exclude(desired=Desired.RETIRE).select_related("node").defer("spec"))
    wishes = [
        WantedInstance(
            name=row.name,
            round=row.round,
            peer=row.node.peer_id,
            desired=wish_sent(Desired(row.desired), row.status),
            attempts=row.attempt,
            desired_attempt=row.desired_attempt,
            leased=row.leased,
        )
        for row in rows
    ]
    asked = {"EnsembleID": part.deployment_id, "Epoch": part.epoch, "Generation": part.generation}
    asked |= {"Instances": [wish.wire() for wish in wishes], "LeaseSeconds": lease.seconds}
    if any(wish.desired not in UNWANTED for wish in wishes):
        asked |= _ensemble(part, rows, now) | {"Environment": environment_of(part.deployment)}
    held = tuple(row.pk for row, wish in zip(rows, wishes, strict=True) if wish.desired is Desired.HOLD)
    return Message(PART, asked, part.generation, held)


def _step(part: Part, lease: Lease, now: datetime) -> Message:
    """Return the next message towards the wanted part for a site that cannot change a part."""
    common = {"EnsembleID": part.deployment_id, "Epoch": part.epoch}
    rows = list(instances_of(part).filter(round=part.epoch).select_related("node").defer("spec"))
    if part.state == PartState.WANTED:
        nodes = {row.ensemble_node: row.node.peer_id for row in rows}
        attempts = {row.name: row.attempt for row in rows if row.attempt}
        asked = (
            common | _ensemble(part, rows, now) | {"Nonce": part.epoch, "Nodes": nodes, "Attempts": attempts}
        )
        return Message(COMMIT, asked, part.generation, tuple(row.pk for row in rows))
    if part.state == PartState.ALLOCATING:
        values = {"Environment": environment_of(part.deployment), "LeaseSeconds": lease.seconds}
        return Message(ALLOCATE, common | values, part.generation)
    for row in rows:
        if (
            row.generation > part.observed_generation
            and row.stopping
            and row.status not in ALLOCATION_TERMINAL
        ):
            resumes = row.status == Allocation.Status.PENDING and not row.execution_id
            verb = "shutdown" if row.desired in UNWANTED else "start" if resumes else "restart"
            asked = {"Epoch": part.epoch, "AllocName": str(row)}
            return Message(path_at(part.deployment_id, verb), asked, instance=row)
    return _state(part, lease, now, part.generation)


def _ensemble(part: Part, rows: Sequence[Allocation], now: datetime) -> dict[str, Any]:
    """Return the members that tell a site what these instances run, and for whom."""
    deployment = part.deployment
    ensemble = ensemble_in(deployment.version_id)
    placed = sorted((row for row in rows if row.ensemble_node in ensemble.nodes), key=lambda row: row.round)
    nodes = {row.ensemble_node: row.node for row in placed}
    if not nodes:
        return {}
    release = Peer.objects.filter(did=part.site).values_list("version", flat=True).first() or ""
    stored, expected = as_stored(deployment, part_of(ensemble, nodes), nodes)
    later = {"Person": person_key(deployment.owner.did, part.site), "Volumes": expected}
    return (later if reaches(release, PEOPLE_SINCE) else {}) | {
        "Name": deployment.name,
        "Deadline": deadline_of(deployment, now).isoformat(),
        "Ensemble": for_release(stored, release).document(),
    }
