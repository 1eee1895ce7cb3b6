"""Each payment model, with figures that are worked out by hand."""

from decimal import Decimal

import pytest
from django.utils import timezone

from deployments.allocations.rules.assignments import ExecutionEnd
from deployments.costs.rules.amounts import CostSum, compute_balance, compute_charge_amount
from deployments.costs.rules.signed_documents import Deed
from deployments.costs.services.contracts import terminate_contract
from deployments.engine.advance import deployment_advance
from deployments.machines.notice import sync_eviction_notices
from deployments.models import Bid, Charge, Job
from deployments.rules.failures import Cause
from node.models import Node
from node.profile.rules.money import Money
from tests.support.deployments import factories
from tests.support.deployments.billing import DAY, HOUR, end_guest_job, read_meter

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
RENT = {
    "payment_model": "fixed_rental",
    "fixed_rental_amount": "300",
    "payment_period": "month",
    "payment_period_count": 1,
}
MODELS = {
    # Three services start. That `web` starts a second time does not count.
    "pay_per_allocation": ({"fees_per_allocation": "0.25"}, "0.75 EUR", "0"),
    "pay_per_deployment": ({"fee_per_deployment": "2"}, "4 EUR", "0"),
    # 90 + 60 + 30 = 180 minutes. The bid is for two services.
    "pay_per_time_utilization": ({"fee_per_time_unit": "0.01", "time_unit": "minute"}, "1.8 EUR", "1.2"),
    # 0.5 x 0.10 + 0.25 x 0.04 + 1 x 0.002 = 0.062 an hour, for 3 hours.
    "pay_per_resource_utilization": (
        {
            "fee_per_cpu_core_per_time_unit": "0.10",
            "fee_per_ram_gb_per_time_unit": "0.04",
            "fee_per_disk_gb_per_time_unit": "0.002",
            "fee_per_gpu_per_time_unit": "5",
            "resource_time_unit": "hour",
        },
        "0.186 EUR",
        "0.124",
    ),
    # 3 of the 48 hours of a period.
    "fixed_rental": (
        {"fixed_rental_amount": "16", "payment_period": "day", "payment_period_count": 2},
        "1 EUR",
        "0",
    ),
    # The first deployment runs for 60 + 30 minutes, and the second for 30.
    "periodic": (
        {
            "fee_per_time_unit": "1.50",
            "time_unit": "hour",
            "payment_period": "week",
            "payment_period_count": 1,
        },
        "3 EUR",
        "1.5",
    ),
}


@pytest.mark.parametrize("model", MODELS)
def test_each_payment_model_gives_the_documented_charge_and_bid_price(node, lab, machine, model):
    fees, cost, an_hour = MODELS[model]
    Node.objects.update(price={"amount": "99", "currency": "USD"})
    contract = lab.contract({"payment_model": model} | fees)
    first, second = lab.guest("web", "db", contract=contract), lab.guest("fit", contract=contract)
    first.run("web", "db")
    bid = Bid.objects.get().bid["Terms"]
    assert (bid["Contract"], bid["Price"]) == (contract.did, {"amount": an_hour, "currency": "EUR"})
    machine.passes(HOUR)
    first.stop("web")
    first.stop("db")
    machine.passes(HOUR)
    second.run("fit")
    first.start("web")
    assert factories.started(first.row("web"))
    machine.passes(HOUR / 2)
    first.stop("web")
    second.stop("fit")
    machine.passes(HOUR / 2)
    assert read_meter() == (3 * HOUR, cost)


def test_rent_is_divided_between_months_by_the_second(lab, machine):
    lab.contract(RENT)
    machine.goes_to(2027, 4, 1, 1)
    # 21.5 days of March at 10 a day.
    march = lab.signs(lab.claim())
    assert (march.paper.statement.end.day, march.totals) == (1, [{"amount": "215.00", "currency": "EUR"}])
    assert lab.claim() is None
    machine.goes_to(2027, 4, 9, 13)
    # The first payment period ends on 9 April at noon.
    assert lab.signs(lab.claim()).totals == [{"amount": "85.00", "currency": "EUR"}]


@pytest.mark.parametrize("by_us", [True, False])
def test_rent_continues_until_the_end_of_the_notice_period(lab, machine, by_us):
    contract = lab.contract(RENT, notice_s=7 * DAY)
    machine.passes(3 * DAY + 6 * HOUR)
    if by_us:
        terminate_contract(contract.did, timezone.now())
    else:
        lab.does(contract, Deed.TERMINATE)
    machine.passes(15 * DAY)
    # 10.25 days at 10 a day. The statement comes with the end of the contract.
    assert lab.signs(lab.claim()).totals == [{"amount": "102.50", "currency": "EUR"}]
    assert lab.claim() is None


def test_work_runs_through_the_notice_period_and_is_then_stopped(node, lab, machine):
    contract = lab.contract(notice_s=2 * HOUR)
    guest = lab.guest("web", contract=contract)
    guest.run("web")
    machine.passes(HOUR)
    lab.does(contract, Deed.TERMINATE)

    def after(seconds):
        machine.passes(seconds)
        Job.objects.update(confirmed_at=timezone.now())
        for key in sync_eviction_notices(node, timezone.now()):
            deployment_advance(key)
        return guest.row("web").leave_reason, guest.row("web").desired

    assert after(HOUR + 44 * 60) == ("", "run")
    assert after(60) == (f"{contract} ends on Wed 15:00 UTC", "run")
    assert after(15 * 60)[1] == "stop"
    assert "its contract has ended" in guest.job.failure
    end_guest_job(guest, "web", ExecutionEnd(Cause.STOPPED, at=timezone.now()))
    assert read_meter() == (3 * HOUR, "1.8 EUR")


def test_short_payment_periods_make_one_statement_a_day(lab, machine):
    lab.contract(RENT | {"fixed_rental_amount": "0.01", "payment_period": "minute"})
    machine.passes(DAY - 1)
    assert lab.claim() is None
    machine.passes(HOUR)
    assert lab.signs(lab.claim()).totals == [{"amount": "14.40", "currency": "EUR"}]


def test_a_proposal_costs_no_rent(lab):
    lab.sends(lab.proposal(RENT))
    assert not Charge.objects.exists()


def test_statement_line_has_eight_decimals_and_the_total_is_rounded_half_up_once():
    assert compute_charge_amount(Decimal(1), HOUR, 1) == Decimal("0.00027778")
    found = CostSum()
    found.add(0, [Money(Decimal("0.0025"), "EUR")] * 2 + [Money(Decimal("0.004"), "USD")])
    assert [str(one) for one in found.rounded] == ["0.01 EUR", "0.00 USD"]


def test_currencies_are_never_added_up():
    given, taken = [Money(Decimal(5), "EUR")], [Money(Decimal(2), "EUR"), Money(Decimal(4), "USD")]
    assert [str(one) for one in compute_balance(given, taken)] == ["3 EUR", "-4 USD"]
