"""The submission of an ensemble as a deployment. Everything that can be checked is checked first."""

from __future__ import annotations

import hashlib
import uuid
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any

from django.db import transaction
from django.db.models import Q
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import Identity, Team
from capabilities.rules.full_disk import require_free_disk
from capabilities.rules.product import DMS
from capabilities.rules.refusal import Refusal
from deployments import gate
from deployments.access.open.claims import addresses_claim, refuse_second_claim
from deployments.access.open.publishing import publications_pass_on
from deployments.billing.cost.services.cover import demand_contracts, demand_room_under
from deployments.given import Given, completed, read_given, with_runtime
from deployments.lifecycle.chain.selectors import waiting_reason
from deployments.lifecycle.chain.waits import waits_for
from deployments.lifecycle.content.services import pulled
from deployments.lifecycle.rights.rules import MAY_BE_TIGHT, feels_rights
from deployments.lifecycle.rights.services import rights_on, tight_warnings
from deployments.lifecycle.version.hours import hours_follow
from deployments.lifecycle.version.services import version_create
from deployments.messages import After
from deployments.models import Deployment
from deployments.placement.bids.rules.request import PARTS_SINCE
from deployments.placement.bids.services.bidding import demand_of
from deployments.placement.bids.services.rounds import own_nodes, sites_to_ask
from deployments.placement.consent.rules import Machines
from deployments.placement.queue.services.queue import refuse_full
from deployments.placement.quota.services import demand_within
from deployments.references import resolve_name_owners
from deployments.rules.events import EventKind
from deployments.rules.machines import MAY_BE_APART, can_connect
from deployments.rules.names import name_checked, name_of
from deployments.rules.references import NameOwners
from deployments.services.stop import ADVANCE
from deployments.services.succession import predecessors_take, succession_record
from deployments.services.timeline import announce, record
from deployments.spec.ensemble import Parsed, Problem
from deployments.spec.ensemble.copies import with_copies, writer_warnings
from deployments.spec.ensemble.model import AllocationType, Ensemble
from deployments.spec.ensemble.standby import data_warnings
from deployments.storage.files.services import demand_bundles
from deployments.storage.recovery.told import recovery_warnings
from deployments.storage.secret.generating import secrets_generate
from deployments.storage.secret.services import demand_secrets
from deployments.storage.volume.network_shares import read_versions, refuse_new_shares
from deployments.storage.volume.places import request_for
from deployments.storage.volume.services import refuse_second_writer
from deployments.storage.volume.told import volumes_told
from node.machine.rules.succession import Predecessors
from node.models import Node, Peer
from node.wake import enqueue_on_commit


def refuse_unready(owner: Identity, node: Node, ensemble: Ensemble, name_owners: NameOwners) -> None:
    """Raise Refusal if the ensemble has options that nobody would allow, or lacks files, secrets or contracts."""
    if ensemble.timing.schedule:
        raise Refusal(
            "ensemble_has_schedule",
            "the ensemble has a `schedule`, so it is no single deployment",
            status=422,
            hint=f"{DMS} deploy makes a schedule of it, as /dms/node/deployment/schedule/set does",
        )
    gate.demand_allowances(gate.Work(owner=owner, node=node, ensemble=ensemble))
    demand_bundles(owner, ensemble)
    demand_secrets(owner, ensemble, name_owners)
    demand_contracts(ensemble.contracts, timezone.now())


def deadline_seconds(asked: float | None) -> float:
    """Return the time in which a deployment has to run, by default that of the settings; refuse impossible ones."""
    seconds = NUMBERS.deployment_deadline_s if asked is None else asked
    if not NUMBERS.deployment_min_time_s <= seconds <= NUMBERS.deployment_deadline_max_s or seconds <= 0:
        raise Refusal(
            "deadline_out_of_range",
            f"a deadline of {seconds:g} s is not possible",
            hint=f"give more than {NUMBERS.deployment_min_time_s:g} and at most "
            f"{NUMBERS.deployment_deadline_max_s:g} seconds",
        )
    return seconds


def deployment_submit(
    *,
    owner: Identity,
    node: Node,
    ensemble: str | Mapping[str, Any] | Given,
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
) -> Deployment:
    """Store a deployment and wake its orchestrator; raise Refusal, with every reason, if it can never run.

    `replace_same`: the owner's deployments of the same name are its predecessors. The engine stops them once the new
    one is prepared. `pull`: it runs the images that the tags name in their registries now. `series`: see the field.
    `after`: it waits for the end of these first, and then in the queue.
    """
    require_free_disk()
    given = ensemble if isinstance(ensemble, Given) else read_given(ensemble)
    config = with_runtime(given.parsed.required(), max_runtime_s)
    name_owners = resolve_name_owners(owner, config, given.name_owners)
    config, bounded = completed(owner, config, name_owners)
    refuse_unready(owner, node, config, name_owners)
    config = pulled(owner, config) if pull else config
    seconds = deadline_seconds(deadline_s)
    queue = queue or bool(after)
    wait_s = queue_seconds(queue_s) if queue else None
    if queue:
        refuse_full(node, owner)
    called = name_of(config, name) if series else name_checked(name_of(config, name))
    waits = waits_for(owner, called, config, after)
    if not series:  # a schedule or an array was checked when it was stored
        replaced = Deployment.objects.filter(owner=owner, name=called) if replace_same else ()
        refuse_new_shares(config, read_versions(replaced))
    if not replace_same:
        refuse_second_writer(owner, called, config)
        refuse_second_claim(owner, called, config)
    volumes = volumes_told(owner, config, called)
    demand = demand_of(with_copies(config))
    with transaction.atomic():
        before = predecessors_take(owner, called) if replace_same else []
        predecessors = [old.pk for old in before]
        work = gate.Work(owner=owner, node=node, ensemble=config, name=called, machines=machines, team=team)
        if waits:
            demand_within(owner, demand, config.max_runtime_s)
        else:
            gate.admit(work, now, predecessors=predecessors)
        if not any(spec.peer for spec in config.nodes.values()):
            dids = {one.did for one in config.contracts.values()}
            demand_room_under(dids, demand.parts, Predecessors(frozenset(predecessors)), empty=queue)
        key = hashlib.sha256(f"{node.peer_id}{uuid.uuid1()}".encode()).hexdigest()
        deployment = Deployment.objects.create(
            id=key,
            version=version_create(key, 1, config, source=given.text, author=owner.did, note=note),
            predecessors=predecessors,
            owner=owner,
            team=team,
            machines=machines,
            orchestrator=node,
            name=called,
            name_owners=name_owners.document(),
            series=series,
            metadata=dict(config.metadata),
            only_tasks=all(spec.type == AllocationType.TASK for spec in config.allocations.values()),
            demand=demand.document(),
            on_demand=config.on_demand,
            awaits=True if waits else None,
            reason=waiting_reason(waits),
            queue_wanted=queue,
            queue_until=None if wait_s is None else now + timedelta(seconds=wait_s),
            deadline_at=now + timedelta(seconds=seconds),
            created_at=now,
            updated_at=now,
        )
        record(deployment, EventKind.STATUS, f"submitted by {owner}", actor=owner.did, to=deployment.status)
        deployment.waits.add(*waits, bulk=False)
        secrets_generate(deployment, config, now)
        addresses_claim(deployment, config)
        notices_record(deployment, config, bounded, given.parsed)
        for told in volumes:
            record(deployment, EventKind.NOTICE, told.sentence, volume=told.document())
        succession_record(deployment, before)
        if not before:
            publications_pass_on(deployment, config, replaces=replace_same, now=now)
        if config.timing.hours:
            hours_follow(deployment, config)
        announce(deployment)
        enqueue_on_commit(ADVANCE, deployment.pk, queue="orchestrator")
    return deployment


def warnings_before(owner: Identity, given: Given, *, own_only: bool = False) -> tuple[Problem, ...]:
    """Return the warnings about an ensemble that has not been placed yet. With `own_only` it stays on this site."""
    config = given.parsed.required()
    found = [*given.parsed.doubts, *writer_warnings(config)]
    if len(config.nodes) > 1 and gate.others_asked(owner, config) and not _all_connect():
        found.append(MAY_BE_APART)
    if any(map(feels_rights, config.allocations.values())):
        found += tight_warnings(
            [node for node in own_nodes() if not rights_on(node, owner).are_default], owner
        )
        if not own_only and sites_to_ask(request_for(owner, config, name_of(config)))[0]:
            found.append(MAY_BE_TIGHT)
    return tuple(found)


def _all_connect() -> bool:
    """Return whether all machines can share a private network, as far as is known before their bids."""
    nodes = Node.known.filter(Q(site="") | ~Q(router_engine=""), lost_at=None, left_at=None)
    engines = nodes.values_list("router_engine", flat=True)
    peers = Peer.objects.filter(blocked_at=None).only("version")
    return can_connect(list(engines)) and all(peer.has_min_release(PARTS_SINCE) for peer in peers)


def queue_seconds(requested: float | None) -> float:
    """Return the time that a deployment may wait in the queue, by default a day; refuse impossible ones."""
    seconds = NUMBERS.queue_wait_s if requested is None else requested
    if not 0 < seconds <= NUMBERS.queue_wait_max_s:
        raise Refusal(
            "queue_time_out_of_range",
            f"waiting {seconds:g} s in the queue is not possible",
            hint=f"give more than 0 and at most {NUMBERS.queue_wait_max_s:g} seconds",
        )
    return seconds


def notices_record(
    deployment: Deployment, ensemble: Ensemble, added: Iterable[str], parsed: Parsed | None
) -> None:
    """Say on the timeline what the site has added to a version, and what will not work as one may expect."""
    warnings = (
        *data_warnings(ensemble),
        *writer_warnings(ensemble),
        *recovery_warnings(deployment, ensemble),
    )
    for text in (*added, *(warning.message for warning in warnings)):
        record(deployment, EventKind.NOTICE, text)
    for text in notices(parsed) if parsed else ():
        record(deployment, EventKind.NOTICE, text, in_vain=True)


def notices(parsed: Parsed) -> list[str]:
    """Return a sentence for each member that has no effect; `deployments/spec/ensemble/effects.py` lists them."""
    return [f"{problem.path}: {problem.message}" for problem in parsed.effects.idle]
