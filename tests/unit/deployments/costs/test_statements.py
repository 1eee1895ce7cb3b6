"""Statements: drawn up by the provider, checked by the requestor, signed by both, and kept for ever."""

import json
from decimal import Decimal

import pytest
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.keys import PrivateKey
from capabilities.retention import apply_retention_rules
from capabilities.rules.refusal import Refusal
from capabilities.services import add_root_anchor
from deployments.costs.behaviors.costs import cost_list
from deployments.costs.messages import CostsRequest
from deployments.costs.rules.amounts import ChargeKind
from deployments.costs.rules.signed_documents import Deed
from deployments.costs.rules.spans import compute_month_span, from_epoch_second, to_epoch_second
from deployments.costs.rules.statement import (
    LINES_MAX,
    Body,
    Line,
    MeterSum,
    SignedStatement,
    StatementLineKey,
)
from deployments.costs.services import statements
from deployments.models import AllocationSample, Charge, Part, Statement
from dmsweb.cli.costs.statement import verify
from node.actors.registry import Call
from node.models import Peer
from node.peers.services.peers import record_peer_seen
from tests.support.deployments import factories
from tests.support.deployments.billing import BEGIN, DAY, HOUR, PartnerSite, make_charged_span
from tests.support.node.fake_site import FakeSite

pytestmark = [pytest.mark.django_db, pytest.mark.postgresql]
MARCH = compute_month_span(to_epoch_second(BEGIN))


def refused(act, *args):
    with pytest.raises(Refusal) as caught:
        act(*args)
    return caught.value


@pytest.fixture
def claim(lab, machine):
    """This site's claim for March: 2 EUR for `web`, and 3 EUR for `db`."""
    Charge.objects.bulk_create(
        [make_charged_span(lab.did, BEGIN, 2 * HOUR), make_charged_span(lab.did, BEGIN, 3 * HOUR, name="db")]
    )
    machine.goes_to(2027, 4, 1, 1)
    return lab.claim()


def claimed(lab, period=MARCH, **hours):
    """Return the other site's claim against this one, at 1 EUR an hour."""
    keys = {name: StatementLineKey(ChargeKind.WORK, "", "EUR", subject=name) for name in hours}
    lines = [
        Line.from_provider_sum(MeterSum(keys[name], n * HOUR, Decimal(n), (name, "", "")))
        for name, n in hours.items()
    ]
    body = Body(
        provider=lab.did,
        requestor=lab.node.identity.did,
        start=from_epoch_second(period.start),
        end=from_epoch_second(period.end),
        grouping="deployment",
        lines=lines,
    )
    return SignedStatement.from_body(body).signed(lab.other.key)


def month(node, **asked):
    add_root_anchor(node.identity.did)
    return cost_list(Call(node.identity, node, timezone.now()), CostsRequest(month="2027-03", **asked))


def test_total_below_one_cent_is_unchanged_by_signing(lab, machine):
    make_charged_span(lab.did, BEGIN, 7, "0.05").save()
    machine.goes_to(2027, 4, 1, 1)
    (before,) = month(lab.node).sites
    lab.signs(lab.claim())
    (after,) = month(lab.node).sites
    assert (before.signed, after.signed) == (False, True)
    assert after.given.wire() == {"Seconds": 7, "Amounts": [{"amount": "0.00", "currency": "EUR"}]}
    assert (after.given, after.balance) == (before.given, before.balance)


def test_both_sites_sign_the_monthly_statement_after_the_month_ends(lab, machine):
    make_charged_span(lab.did, BEGIN, 30 * DAY, "0.10").save()
    machine.goes_to(2027, 3, 31, 23, 59)
    assert lab.claim() is None
    machine.goes_to(2027, 4, 1, 0, 2)
    row = lab.signs(lab.claim())
    row.paper.verify()
    # 21.5 days of the 30 lie in March.
    assert (row.paper.is_fully_signed, row.standing, row.untold) == (True, "unpaid", True)
    assert (row.seconds, row.totals, row.differences) == (
        516 * HOUR,
        [{"amount": "51.60", "currency": "EUR"}],
        0,
    )


def test_disputed_lines_are_shown_and_the_smaller_amount_applies(node, lab, claim):
    row = lab.signs(claim, web=(HOUR, "1"), db=(4 * HOUR, "4"))
    assert (row.differences, row.totals[0]["amount"]) == (2, "4.00")
    assert {one.name: one.settled.amount for one in row.paper.statement.lines} == {
        "web": "1",
        "db": "3.00000000",
    }
    (site,) = month(node).sites
    assert (site.given.amounts[0].amount, site.balance[0].amount, site.signed) == ("4.00", "4.00", True)


def test_requestor_signs_no_more_than_it_metered_itself(lab, machine):
    for name, hours in (("web", 2), ("forgotten", 5)):
        make_charged_span(lab.did, BEGIN, hours * HOUR, given=False, subject=name, person_name="alice").save()
    machine.goes_to(2027, 4, 1, 1)
    lab.sends(claimed(lab, web=3, invented=100))
    row = Statement.objects.get()
    assert (row.standing, row.totals[0]["amount"], row.differences) == ("unsigned", "2.00", 3)
    assert "alice" not in json.dumps(row.document)
    lab.sends(row.paper.signed(lab.other.key))
    assert Statement.objects.values_list("standing", "untold").get() == ("unpaid", False)


def test_a_requestor_waits_for_the_end_of_the_period_and_for_its_reports(node, lab, machine):
    assert refused(lab.sends, claimed(lab, web=1)).code == "statement_early"
    deployment = factories.submit_ensemble(
        node, factories.make_owner(), factories.make_ensemble({"one": factories.make_allocation()})
    )
    Part.objects.create(deployment=deployment, site=lab.did, epoch=1, heard_at=timezone.now())
    machine.goes_to(2027, 4, 1, 1)
    assert refused(lab.sends, claimed(lab, web=1)).code == "statement_early"
    Part.objects.update(heard_at=timezone.now())
    lab.sends(claimed(lab, web=1))


def test_provider_waits_for_usage_data_up_to_the_period_end(lab, machine):
    guest = lab.guest("web")
    guest.run("web")
    machine.passes(HOUR)
    statements.close_billing_period(Peer.objects.get(), timezone.now())
    lab.is_heard()
    statements.issue_due_statements(timezone.now())
    assert Statement.objects.get().standing == "due"
    machine.passes(10)
    AllocationSample.objects.create(allocation=guest.row("web"), at=timezone.now())
    statements.issue_due_statements(timezone.now())
    assert lab.signs(Statement.objects.get()).standing == "nothing_due"
    machine.goes_to(2027, 4, 1, 1)
    rest = lab.signs(lab.claim())
    assert (rest.start, rest.seconds) == (to_epoch_second(BEGIN) + HOUR, 515 * HOUR)


def test_no_statement_is_created_while_no_site_has_confirmed_the_clock(lab, machine):
    make_charged_span(lab.did, BEGIN, HOUR).save()
    lab.is_heard()
    machine.is_off_by(100 * DAY)
    statements.issue_due_statements(timezone.now())
    assert not Statement.objects.exists()


def test_altered_statement_is_refused_as_altered(lab, claim):
    body = claim.paper.statement
    fewer = body.model_copy(update={"lines": body.lines[:1]}).with_requestor_readings({})
    cheaper = body.with_requestor_readings(
        {one.key: MeterSum(one.key, HOUR, Decimal(9)) for one in body.lines}
    )
    cheaper.totals[0].amount = "0.01"
    changed = SignedStatement.from_body(body.with_requestor_readings({})).signed(lab.other.key)
    changed.statement.requestor_name = "somebody"
    for paper in (
        *(SignedStatement.from_body(one).signed(lab.other.key) for one in (fewer, cheaper)),
        changed,
    ):
        assert refused(lab.sends, paper).code == "statement_altered"
    assert Statement.objects.get().paper == claim.paper


def test_forged_statement_is_refused_as_forged(lab, claim):
    answer = SignedStatement.from_body(claim.paper.statement.with_requestor_readings({}))
    ours_reused = answer.signed(lab.other.key).model_copy(deep=True)
    ours_reused.signatures += claim.paper.signatures
    twice = claimed(lab, web=1).statement
    twice.lines += twice.lines
    for paper in (
        answer,
        answer.signed(PrivateKey.generate()),
        ours_reused,
        SignedStatement.from_body(twice).signed(lab.other.key),
        claimed(lab, MARCH._replace(end=MARCH.end + 1), web=1),
        claimed(lab, web=1).with_act(lab.other.key, Deed.PAY, timezone.now(), "early"),
    ):
        assert refused(lab.sends, paper).code == "statement_forged"


def test_replayed_statement_is_refused_as_replayed(node, lab, machine):
    machine.goes_to(2027, 4, 1, 1)
    first = claimed(lab, web=1)
    lab.sends(first)
    signed = Statement.objects.get().paper.signed(lab.other.key)
    lab.sends(signed)
    for paper in (first, claimed(lab, web=2), claimed(lab, MARCH._replace(start=MARCH.end - DAY), web=1)):
        assert refused(lab.sends, paper).code == "statement_replayed"
    assert refused(PartnerSite(node, FakeSite(name="third")).sends, signed).code == "statement_replayed"
    assert Statement.objects.get().paper == signed


def test_restored_provider_accepts_the_statement_it_signed_earlier(lab, claim, machine):
    signed = lab.signs(claim).paper
    Statement.objects.all().delete()
    Charge.objects.filter(name="db").delete()
    assert lab.claim().paper.digest != signed.digest
    lab.sends(signed)
    assert Statement.objects.get().paper == signed


@pytest.mark.parametrize("marked_here", [True, False])
def test_one_site_marks_a_statement_paid_and_the_other_confirms(lab, claim, marked_here):
    now = timezone.now()
    assert "not signed" in refused(statements.mark_statement_paid, claim.pk, "early", now).detail
    row = lab.signs(claim)
    assert "nothing to confirm" in refused(statements.mark_statement_paid, row.pk, None, now).detail
    if marked_here:
        assert statements.mark_statement_paid(row.pk, "=1+1", now).standing == "marked"
        assert "lab has to confirm" in refused(statements.mark_statement_paid, row.pk, None, now).detail
        lab.does(row, Deed.CONFIRM)
    else:
        lab.does(row, Deed.PAY, "=1+1")
        statements.mark_statement_paid(row.pk, None, now)
    paper = Statement.objects.get().paper
    assert (paper.standing, paper.find_act(Deed.PAY).reference) == ("paid", "=1+1")


def test_signed_statement_outlives_its_charges_and_verifies_offline(
    node, lab, claim, machine, tmp_path, capsys
):
    lab.signs(claim)
    machine.passes(NUMBERS.charges_kept_s + 40 * DAY)
    apply_retention_rules(timezone.now())
    assert (Charge.objects.count(), month(node).sites[0].given.amounts[0].amount) == (0, "5.00")
    file, text = tmp_path / "statement.json", json.dumps(Statement.objects.get().document)

    def verified(content):
        file.write_text(content)
        verify.main([str(file), "--home", str(tmp_path / "none")], standalone_mode=False)

    verified(text)
    assert "due: 5.00 EUR; unpaid" in capsys.readouterr().out
    assert refused(verified, text.replace('"5.00"', '"0.50"')).code == "statement_altered"
    assert refused(verified, json.dumps(claim.document)).code == "statement_unsigned"
    assert [refused(verified, one).code for one in ("", "[]", text[:-9])] == ["invalid_statement"] * 3


def test_the_largest_statement_fits_into_a_message(lab, machine):
    def lines(side):
        for number in range(LINES_MAX):
            key = StatementLineKey(
                ChargeKind.VOLUME,
                "did:contract:" + "c" * 64,
                "EUR",
                "p" * 16,
                "m" * 52,
                f"{side}{number:0127}",
            )
            yield MeterSum(key, 2**40, Decimal("123456.12345678"), ("名" * 60, "名" * 60, "名" * 60))

    body = claimed(lab).statement.model_copy(update={"lines": list(map(Line.from_provider_sum, lines("a")))})
    whole = body.with_requestor_readings({one.key: one for one in (*lines("a"), *lines("b"))})
    # An envelope has its payload in base64.
    size = len(
        json.dumps(
            SignedStatement.from_body(whole).wire(), ensure_ascii=False, separators=(",", ":")
        ).encode()
    )
    assert size * 4 / 3 < NUMBERS.envelope_max_bytes


def test_statement_is_still_created_after_the_clock_was_set_back(lab, machine):
    make_charged_span(lab.did, BEGIN, HOUR).save()
    for wrong in (400 * DAY, 30 * DAY):
        machine.is_off_by(wrong)
        record_peer_seen(Peer.objects.get())
    statements.issue_due_statements(timezone.now())
    assert Statement.objects.get().standing == "unsigned"
