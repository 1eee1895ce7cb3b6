"""The message that is due for a part, made from the wishes of its instances."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

from deployments.costs.services.budgets import compute_budget_share_s
from deployments.ensemble.document import serialize_ensemble
from deployments.ensemble.model import Ensemble
from deployments.ensemble.parts import extract_ensemble_part
from deployments.models import STOPPING, Allocation, Part
from deployments.networks.orchestrator import find_part_network_plan
from deployments.placement.commit import compute_start_deadline
from deployments.remote.messages import (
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
    ENDING,
    build_address_environment,
    choose_instance_desired,
    list_part_instances,
)
from deployments.remote.services.routing import build_instance_reference
from deployments.rules.paths import PART, build_allocation_path, build_ensemble_path
from deployments.rules.pins import load_pins
from deployments.rules.states import (
    ALLOCATION_TERMINAL,
    RESTORED_BY_NODE,
    UNWANTED,
    Desired,
    PartState,
    Resume,
)
from deployments.versions.selectors import load_scaled_ensemble
from deployments.volumes.site_selectors import map_to_provider_volume_names
from node.actors.rules.message import Message
from node.models import Peer
from node.volumes.person_keys import derive_person_key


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
        """The request with only the members that were given, so that a site need not know the others."""
        return self.request.model_dump(mode="json", by_alias=True, exclude_unset=True, exclude_none=True)


def find_due_part_message(part: Part, now: datetime) -> DuePartMessage | None:
    """Return the message to send now, None if there is none."""
    if part.next_at > now or (part.state == PartState.ENDED and not part.behind):
        return None
    lease = load_part_lease(part)
    if part.state in ENDING:
        return _build_part_request(part, lease, now)
    if part.behind and not lease.is_given_up(now):
        # The right to the ensemble outlasts the one to send parts, and suffices to stop an instance.
        stop = _find_stop_request(part) if part.problem.get(FORBIDDEN) else None
        return stop or _build_part_request(part, lease, now)
    return (
        None
        if part.state in (PartState.WANTED, PartState.ALLOCATING)
        else _build_state_request(part, lease, now)
    )


def _build_state_request(part: Part, lease: PartLease, now: datetime) -> DuePartMessage:
    request = StateRequest(
        epoch=part.epoch, lease_s=lease.compute_poll_lease_s(now), budget_s=compute_budget_share_s(part, now)
    )
    return DuePartMessage(f"{build_ensemble_path(part.deployment_id)}/state", request)


def _build_part_request(part: Part, lease: PartLease, now: datetime) -> DuePartMessage:
    rows = list(
        list_part_instances(part).exclude(desired=Desired.RETIRE).select_related("node").defer("spec")
    )
    instances = [_build_wanted_instance(row) for row in rows]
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
        asleep=True if paused else None,
    )
    return DuePartMessage(PART, request, part.generation, held)


def _build_wanted_instance(row: Allocation) -> WantedInstance:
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
        checkpoint=row.checkpoint,
        pins=load_pins(row.pins),
    )
    if row.resume in RESTORED_BY_NODE:
        instance.resume = Resume(row.resume)
        instance.continues = (row.results_since or 0) <= row.attempt
    return instance


def _find_shared_owner_name(part: Part) -> str | None:
    return (
        str(part.deployment.owner) if Peer.objects.filter(did=part.site, gets_names=True).exists() else None
    )


def _find_stop_request(part: Part) -> DuePartMessage | None:
    """Return the message for an instance whose site does not know that it has to stop, if there is one."""
    unaware = list_part_instances(part).filter(
        STOPPING, desired__in=list(UNWANTED), generation__gt=part.observed_generation
    )
    if (row := unaware.exclude(status__in=ALLOCATION_TERMINAL).defer("spec").first()) is None:
        return None
    return DuePartMessage(
        build_allocation_path(part.deployment_id, "shutdown"),
        build_instance_reference(row, part),
        instance=row,
    )


def _build_header_and_ensemble(
    part: Part, rows: Sequence[Allocation], now: datetime
) -> tuple[PartHeader, Ensemble | None]:
    """Return for whom a site runs these instances, and their part of the ensemble."""
    deployment = part.deployment
    header = PartHeader(ensemble_id=deployment.pk, epoch=part.epoch)
    ensemble = load_scaled_ensemble(deployment)
    placed = sorted((row for row in rows if row.ensemble_node in ensemble.nodes), key=lambda row: row.round)
    nodes = {row.ensemble_node: row.node for row in placed}
    if not nodes:
        return header, None
    stored, expected = map_to_provider_volume_names(deployment, extract_ensemble_part(ensemble, nodes), nodes)
    header.name, header.deadline = deployment.name, compute_start_deadline(deployment, now)
    header.person, header.volumes = derive_person_key(deployment.owner.did, part.site), expected
    return header, stored
