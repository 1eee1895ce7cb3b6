"""Reads the load of a deployment's services, and wishes the copies that follow from it. This makes no version."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime

from django.core.cache import cache
from django.db import transaction

from capabilities.config.numbers import NUMBERS
from capabilities.rules.refusal import Refusal
from deployments import gate
from deployments.access.open.cordons import read_cordons, write_cordons
from deployments.access.open.routes import named
from deployments.access.open.traffic import requests_in_flight
from deployments.access.sharing.teams import require_start_permission
from deployments.engine.advance import advance_without_bids, locked
from deployments.engine.update.course import want_copies
from deployments.lifecycle.allocation.rules.usage import of_granted
from deployments.lifecycle.scaling.rules import Scale, scaled
from deployments.lifecycle.scaling.shrinking import cordon_surplus
from deployments.lifecycle.sleep.rules import Activity
from deployments.lifecycle.version.selectors import copies_placed, ensemble_in
from deployments.models import Allocation, Deployment
from deployments.rules import states
from deployments.rules.events import EventKind
from deployments.services.timeline import announce, record
from deployments.spec.ensemble.copies import with_copies
from deployments.spec.ensemble.model import AutoscaleSpec
from node.pages.rules.formats import format_time_span


def copies_follow(deployment: Deployment, activities: Mapping[str, Activity], now: datetime) -> None:
    """Give the services of a running deployment the copies that their load asks for, unless it is being updated."""
    autoscaled = {} if deployment.update_id else ensemble_in(deployment.version_id).autoscaled
    unplaced = autoscaled and deployment.status == states.UPDATING and deployment.reason
    placed = copies_placed(deployment) if unplaced else {}
    for service, spec in autoscaled.items():
        copies = spec.bounded((deployment.copies or {}).get(service, 0))
        # If the cache forgets this, the service only shrinks later.
        key = f"scale:{deployment.version_id}:{service}"
        before = Scale(copies, *cache.get(key, ()))
        load = (
            _cpu_load(deployment, service, activities)
            if spec.cpu
            else requests_in_flight(deployment.pk, service, now)
        )
        after = scaled(spec, before, load, now.timestamp(), stuck_at=placed.get(service))
        if after.copies < copies:
            staying = cordon_surplus(deployment, service, after.copies, now)
            if staying > after.copies:  # the next look decides again
                after = after._replace(copies=staying, low_since=before.low_since, needed=after.copies)
        elif read_cordons(deployment, service):
            write_cordons(deployment, service, {})
        while after.copies != copies:
            why = (
                deployment.reason
                if placed.get(service, copies) < copies
                else _why(spec, load or 0, after.copies > copies)
            )
            try:
                _change(deployment, service, copies, after.copies, why, now)
                break
            except Refusal as refusal:
                _note_refusal(deployment, service, refusal)
                after = (
                    scaled(spec, after, load, now.timestamp(), stuck_at=copies)
                    if after.copies > copies
                    else before
                )
        cache.set(key, after[1:], 2 * NUMBERS.grow_again_s + 4 * NUMBERS.demand_look_s)


def _cpu_load(deployment: Deployment, service: str, activities: Mapping[str, Activity]) -> float | None:
    """Return the sum of the percents of their cores that the copies use. A start costs time that says nothing."""
    rows = deployment.allocations.filter(named(deployment, service), status=Allocation.Status.RUNNING)
    running = list(rows.defer("spec"))
    if not running or not all(row.up_at and row.pk in activities for row in running):
        return None
    return sum(
        of_granted(activities[row.pk].cpu_percent, row.resources.cpu_centicores) or 0 for row in running
    )


def _why(spec: AutoscaleSpec, load: float, grows: bool) -> str:
    if not grows:
        return f"no more were needed for {format_time_span(spec.shrink_after_s)}"
    if spec.cpu:
        return f"the load is {load:.0f} % of one copy's cores, and each should use {spec.cpu} %"
    return f"{load:g} requests are in flight, and each copy should have {spec.requests}"


def _change(seen: Deployment, service: str, before: int, after: int, why: str, now: datetime) -> None:
    """Wish another number of copies. Raise Refusal if their owner may not have more."""
    counts = {**(seen.copies or {}), service: after}
    work = gate.Work.of(seen, with_copies(ensemble_in(seen.version_id), counts))
    if after > before:
        require_start_permission(seen)
        gate.ask_price(work, seen.owner, agreed=False)
    with transaction.atomic():
        deployment = locked(seen.pk)
        if deployment is None or deployment.version_id != seen.version_id:
            return
        if deployment.update_id or deployment.stopping or not deployment.launched:
            return
        if after > before:
            gate.admit(work, now)
        want_copies(deployment, counts, now)
        # A reason that comes from now on says that these copies have no place.
        deployment.reason, deployment.reasons = "", []
        deployment.save(update_fields=["reason", "reasons"])
        text = f"{service} {'grows' if after > before else 'shrinks'} from {before} to {after}: {why}"
        record(deployment, EventKind.SCALE, text[:1000], service=service, copies=after)
        announce(deployment)
        advance_without_bids(deployment)
    seen.copies = counts


def _note_refusal(deployment: Deployment, service: str, refusal: Refusal) -> None:
    """Say once why a service stays as it is. It asks again for as long as its load lasts."""
    last = deployment.events.filter(kind=EventKind.SCALE, data__service=service).last()
    if last is None or last.data.get("refused") != refusal.code:
        text = f"{service} cannot have all copies that its load asks for: {refusal.detail}"
        record(deployment, EventKind.SCALE, text[:1000], service=service, refused=refusal.code)
        announce(deployment)
