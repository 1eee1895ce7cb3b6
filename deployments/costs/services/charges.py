"""The charges that both sites write in the same way: for an instance, and what its contract adds."""

from collections.abc import Iterable
from copy import copy
from datetime import datetime, timedelta
from typing import Any

from django.db.models import Max, Q

from capabilities.config.numbers import NUMBERS
from capabilities.retention import delete_in_batches
from deployments.costs.rules.amounts import ONCE, ChargeKind
from deployments.costs.rules.spans import Span, merge_spans, to_epoch_second
from deployments.costs.rules.statement import SIGNED
from deployments.costs.rules.tariff import Tariff
from deployments.costs.rules.terms import SECONDS, Model
from deployments.models import Allocation, Charge, Contract, Statement
from node.models import Peer


def format_charge_key(instance: Allocation) -> str:
    """Return the name under which both sites know an instance of a deployment."""
    return f"{instance.name}~{instance.round}"


def build_instance_charge(instance: Allocation, site: str, number: int, span: Span) -> Charge:
    """Return a span of an instance that runs for or on `site`, not stored, and without its person."""
    deployment, tariff = instance.deployment, Tariff.parse(instance.tariff)
    return Charge(
        site=site,
        given=not instance.node.site,
        kind=ChargeKind.WORK,
        subject=deployment.pk,
        key=format_charge_key(instance),
        number=number,
        start=span.start,
        end=span.end,
        price=tariff.price,
        per_s=tariff.per_s,
        currency=tariff.currency,
        volume_rate=tariff.volume,
        contract=instance.contract_id or "",
        name=deployment.name,
        machine=instance.node.peer_id,
        machine_name=instance.node.name,
        allocation=instance.pk,
    )


def store_charges(charges: Iterable[Charge]) -> None:
    """Store new or changed spans of instances, and what their contracts charge for them."""
    contracts: dict[str, Contract] = {}
    periodic: dict[tuple[str, str], Charge] = {}
    for charge in sorted(charges, key=lambda charge: (charge.start, charge.key)):
        charge.save()
        if not charge.contract:
            continue
        if charge.contract not in contracts:
            contracts[charge.contract] = Contract.objects.get(pk=charge.contract)
        payment = contracts[charge.contract].paper.terms.payment_details
        extra = copy(charge)
        extra.pk, extra.number, extra.currency = None, 0, payment.pricing_currency
        # Several machines may share in it.
        extra.machine = extra.machine_name = extra.allocation = extra.volume_rate = ""
        if payment.payment_model is Model.ALLOCATION:
            extra.machine, extra.machine_name = charge.machine, charge.machine_name
            _store_one_time_fee(extra, charge.key.rpartition("~")[0], payment.fees_per_allocation)
        elif payment.payment_model is Model.DEPLOYMENT:
            _store_one_time_fee(extra, "", payment.fee_per_deployment)
        elif payment.payment_model is Model.PERIODIC and payment.time_unit:
            extra.price, extra.per_s = payment.fee_per_time_unit or "0", SECONDS[payment.time_unit]
            periodic[charge.contract, charge.subject] = extra
    for extra in periodic.values():
        _sync_deployment_spans(extra)


def _store_one_time_fee(fee: Charge, name: str, price: str | None) -> None:
    fee.kind, fee.key, fee.end = ChargeKind.FEE, f"{fee.contract} {name}", fee.start
    fee.price, fee.per_s = price or "0", ONCE
    Charge.objects.bulk_create([fee], ignore_conflicts=True)


def _sync_deployment_spans(pattern: Charge) -> None:
    """Write the spans in which a deployment has an instance under a contract."""
    pattern.kind, pattern.key = ChargeKind.DEPLOYMENT, pattern.contract
    rows = Charge.objects.filter(subject=pattern.subject, contract=pattern.contract)
    stored = {row.number: row for row in rows.filter(kind=ChargeKind.DEPLOYMENT)}
    spans = merge_spans(
        Span(*bounds) for bounds in rows.filter(kind=ChargeKind.WORK).values_list("start", "end")
    )
    for number, span in enumerate(spans):
        row = stored.pop(number, None) or copy(pattern)
        if row.pk is None or row.span != span:
            row.number, (row.start, row.end) = number, span
            row.save()
    rows.filter(kind=ChargeKind.DEPLOYMENT, number__in=stored).delete()


def sync_rent_charge(contract: Contract) -> None:
    """Write the span of a signed contract's rent, which a notice may shorten."""
    paper = contract.paper
    payment = paper.terms.payment_details
    key: dict[str, Any] = {
        "subject": "",
        "key": contract.did,
        "site": contract.site,
        "given": contract.given,
        "kind": ChargeKind.RENT,
    }
    if paper.is_fully_signed and payment.fixed_rental_amount and paper.starts_at < paper.ends_at:
        values = {
            "start": to_epoch_second(paper.starts_at),
            "end": to_epoch_second(paper.ends_at),
            "price": payment.fixed_rental_amount,
            "per_s": payment.cycle_s,
            "currency": payment.pricing_currency,
            "contract": contract.did,
        }
        Charge.objects.update_or_create(**key, defaults=values)
    else:
        Charge.objects.filter(**key).delete()


def load_billed_until(site: str, now: datetime) -> int:
    """Return the end of the last statement for a site. No new span of work for it may begin earlier."""
    rows = Statement.objects.filter(
        Q(standing__in=SIGNED) | Q(end__lte=to_epoch_second(now)), site=site, given=True
    )
    return rows.aggregate(last=Max("end"))["last"] or 0


def build_recent_peer_filter(now: datetime) -> Q:
    """Return the filter for the sites that have just been heard. Their messages expire, so their clocks agree."""
    lately = timedelta(seconds=2 * NUMBERS.peer_hello_s)
    return Q(last_seen_at__range=(now - lately, now + timedelta(seconds=1)), blocked_at=None)


def list_recently_seen_sites(now: datetime) -> list[str]:
    """Return the DIDs of those sites."""
    return list(Peer.objects.filter(build_recent_peer_filter(now)).values_list("did", flat=True))


def prune_charges(now: datetime) -> int:
    """Delete the spans that ended long ago; return their number."""
    return delete_in_batches(
        Charge.objects.filter(end__lt=to_epoch_second(now) - NUMBERS.charges_kept_s).order_by("end")
    )
