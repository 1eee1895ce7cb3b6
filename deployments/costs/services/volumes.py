"""The meter of volumes that stay on a provider. Each site counts from its own rows of them, in begun GiB."""

import functools
from collections.abc import Iterator
from datetime import datetime

from django.db import transaction
from django.db.models import Max, Q

from capabilities.models import Identity
from capabilities.rules.units import GIB
from deployments.costs.rules.amounts import EXACT, ChargeKind
from deployments.costs.rules.spans import OPEN, to_epoch_second
from deployments.costs.rules.terms import SECONDS
from deployments.costs.services.charges import load_billed_until
from deployments.formats.bundle import COPIES_VOLUME
from deployments.models import Charge, Deployment
from node.models import Volume
from node.profile.rules.money import Money
from node.volumes.person_keys import split_person_key
from node.volumes.rules import JOB_CACHE_VOLUME


def meter_volumes(now: datetime) -> None:
    """Begin a span for each volume that has a price, and end those whose volume is gone or has another price."""
    open_spans = {
        _get_volume_key(row): row for row in Charge.objects.filter(end=OPEN, kind=ChargeKind.VOLUME)
    }
    wanted = {_get_volume_key(row): row for row in _iter_volume_charges()}
    for place in open_spans.keys() | wanted.keys():
        before, after = open_spans.get(place), wanted.get(place)
        if before and after and (before.price, before.currency) == (after.price, after.currency):
            continue
        site, as_provider, machine, name = place
        at = max(
            to_epoch_second(now),
            before.start if before else 0,
            load_billed_until(site, now) if as_provider else 0,
        )
        earlier = Charge.objects.filter(
            subject=name, key=machine, site=site, given=as_provider, kind=ChargeKind.VOLUME
        )
        with transaction.atomic():
            earlier.filter(end=OPEN).update(end=at)
            if after is not None:
                after.start, after.number = at, (earlier.aggregate(last=Max("number"))["last"] or 0) + 1
                after.save()


def _get_volume_key(charge: Charge) -> tuple[str, bool, str, str]:
    return charge.site, charge.given, charge.machine, charge.subject


def _iter_volume_charges() -> Iterator[Charge]:
    """Yield a charge without a time for each volume that is stored for or on another site at a price."""
    rows = Volume.objects.filter(Q(owner__kind=Identity.Kind.PEER) | ~Q(node__site=""), used_bytes__gt=0)
    # The provider deletes these when it needs their space.
    rows = rows.exclude(name__in=(COPIES_VOLUME, JOB_CACHE_VOLUME))
    rate_on = functools.cache(_find_volume_rate)
    for row in rows.filter(missing_at=None, incoming_at=None).select_related("node", "owner"):
        as_provider = not row.node.site
        site = row.owner.did if as_provider and row.owner else row.node.site
        if not (rate := rate_on(site, row.node.peer_id)):
            continue
        stored_as = row.name if as_provider else row.stored_as
        name, person = split_person_key(stored_as)
        charge = Charge(
            site=site,
            given=as_provider,
            kind=ChargeKind.VOLUME,
            subject=stored_as,
            key=row.node.peer_id,
            price=f"{EXACT.multiply(rate.amount, -(-row.used_bytes // GIB)):f}",
            per_s=SECONDS["month"],
            currency=rate.currency,
            name=name,
            person=person,
            machine=row.node.peer_id,
            machine_name=row.node.name,
        )
        if not as_provider and row.owner:
            last = Deployment.objects.filter(allocations=row.last_allocation)
            charge.owner, charge.person_name = row.owner, str(row.owner)
            charge.team_id = last.values_list("team", flat=True).first()
        yield charge


def _find_volume_rate(site: str, machine: str) -> Money | None:
    """Return the rate in the bid of what has started last on a machine. So both sites have it signed."""
    rows = Charge.objects.filter(site=site, machine=machine, kind=ChargeKind.WORK, number=0).order_by(
        "-start"
    )
    text = rows.values_list("volume_rate", flat=True).first()
    return Money.parse(text) if text else None
