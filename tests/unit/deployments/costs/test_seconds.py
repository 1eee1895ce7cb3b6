"""For any history of starts, ends, cuts and clock steps, each second is in exactly one statement.

This site is the provider of one deployment and the requestor of its twin. The spans that it reports for the first
arrive as the report on the second, so both meters are the real ones.
"""

from datetime import UTC, datetime

import pytest
from django.db import transaction
from django.utils import timezone
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from deployments.costs.rules.spans import Span, compute_month_span
from deployments.costs.selectors import sum_charges
from deployments.costs.services import meter, statements
from deployments.models import Allocation, Charge, Statement
from node.models import Peer
from tests.support.deployments import factories
from tests.support.deployments.billing import DAY, PartnerSite
from tests.support.deployments.fake_provider import (
    deliver_report,
    offer_capacity,
    start_remote_deployment,
)
from tests.support.examples import get_search_length, get_search_seed, is_soak

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]
NAMES = ("one", "two")
# Messages expire after so many seconds, so sites whose clocks differ by more hear nothing of each other.
SKEW_S = 30
FAR_S = 400 * DAY
# A step has each kind of event, because faults need several of them within a few seconds.
STEP = st.tuples(
    st.tuples(st.just("passes"), st.integers(0, 40) | st.integers(1, 40 * DAY))
    | st.tuples(st.just("nears_the_end_of_the_month"), st.integers(-150, 50)),
    st.tuples(st.just("is_cut"), st.sampled_from([False, False, True])),
    st.tuples(st.just("talks"), st.sampled_from(["report", "look", "close"])),
    st.tuples(st.just("is_off_by"), st.just(0) | st.integers(-SKEW_S, SKEW_S) | st.integers(-FAR_S, FAR_S)),
    st.tuples(st.just("starts_or_ends"), st.sampled_from(["", *NAMES])),
    st.tuples(st.just("passes"), st.integers(0, 40)),
).flatmap(st.permutations)


class History:
    def __init__(self, machine, lab, guest, there, twin):
        self.machine, self.lab, self.guest, self.there, self.twin = machine, lab, guest, there, twin
        self.since, self.seconds, self.cut = {}, 0, False
        self.is_off_by, self.passes = machine.is_off_by, machine.passes

    def nears_the_end_of_the_month(self, seconds):
        self.passes(max(0, compute_month_span(int(self.machine.true)).end - seconds - self.machine.true))

    def is_cut(self, cut):
        self.cut = cut

    def starts_or_ends(self, name):
        if name in self.since:
            self.ends(name)
        elif name:
            self.since[name] = self.machine.true
            meter.start_metering(self.guest.row(name), timezone.now(), timezone.now())

    def ends(self, name):
        if name in self.since:
            self.seconds += self.machine.true - self.since.pop(name)
            meter.stop_metering(self.guest.row(name), timezone.now())

    def talks(self, what):
        wrong = self.machine.wrong
        if self.cut or abs(wrong) > SKEW_S:
            return
        self.lab.is_heard()
        meter.realign_spans_to_clock(timezone.now())
        if what == "close" and statements._compute_next_period(self.lab.did)[1] < timezone.now().timestamp():
            statements.close_billing_period(Peer.objects.get(did=self.lab.did), timezone.now())
        metered = meter.list_spans_to_report(self.guest.key, self.lab.did, len(NAMES))
        self.is_off_by(0)
        deliver_report(self.there, self.twin, self.there.report(self.twin.pk, Metered=metered))
        self.is_off_by(wrong)
        while what != "report" and (claim := self.lab.claim()):
            self.signs(claim)

    def signs(self, claim):
        """Let the requestor sign with its own meter."""
        own = sum_charges(Charge.objects.filter(given=False), Span(claim.start, claim.end))
        lines = claim.paper.statement.lines
        self.lab.signs(claim, **{one.name: (own.seconds, "0") for one in lines})


@pytest.mark.timeout(900)
def test_no_second_is_charged_twice_or_lost(machine, here, there):
    tree = {name: factories.make_allocation("service") for name in NAMES}
    there.states = dict.fromkeys(NAMES, "running")
    twin = start_remote_deployment(here, there, allocations=tree, nodes={"n": {"allocations": list(NAMES)}})
    offer_capacity(here)
    lab = PartnerSite(here.node)
    guest = lab.guest(*NAMES)
    guest.hold(*NAMES)
    Charge.objects.all().delete()
    assert Allocation.objects.count() == 4
    begin = machine.true

    @seed(get_search_seed())
    @settings(max_examples=get_search_length(500) if is_soak() else 25, deadline=None)
    @given(st.lists(STEP, min_size=4, max_size=10))
    def check(steps):
        events = [event for step in steps for event in step]
        machine.true, machine.wrong = begin, 0
        machine.passes()
        history = History(machine, lab, guest, there, twin)
        with transaction.atomic():
            ending = [
                *(("ends", name) for name in NAMES),
                ("is_cut", False),
                ("is_off_by", 0),
                ("talks", "report"),
            ]
            for name, value in [*events, *ending, ("passes", 500 * DAY), ("talks", "look")]:
                getattr(history, name)(value)
            signed = list(Statement.objects.order_by("start").values_list("start", "end", "seconds"))
            transaction.set_rollback(True)
        assert sum(seconds for _, _, seconds in signed) == history.seconds
        assert all(before[1] <= after[0] for before, after in zip(signed, signed[1:], strict=False))
        assert all(compute_month_span(start) == compute_month_span(end - 1) for start, end, _ in signed)

    check()


def test_months_follow_each_other_without_a_gap():
    month = compute_month_span(int(datetime(2027, 1, 31, 23, 59, 59, tzinfo=UTC).timestamp()))
    days = []
    for _ in range(14):
        days.append(month.seconds // DAY)
        assert compute_month_span(month.end).start == month.end
        month = compute_month_span(month.end)
    assert days == [31, 28, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31, 31, 29]
