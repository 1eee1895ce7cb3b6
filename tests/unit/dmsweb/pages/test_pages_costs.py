"""The pages and commands about costs show each person what they may see, and keep their text as text."""

import csv
import io
import secrets
import tracemalloc
from contextlib import contextmanager, nullcontext
from datetime import timedelta

import pytest
import time_machine
from asgiref.sync import async_to_sync
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from deployments.costs.rules.signed_documents import Deed
from deployments.costs.rules.terms import Model
from deployments.models import Budget, Charge, Contract, Statement
from dmsweb.cli.common.session import Session
from dmsweb.cli.costs.budget import budget
from dmsweb.cli.costs.contract import contract
from dmsweb.cli.costs.statement import statement
from node.actors.invocation import invoke
from node.models import Notice, Peer
from tests.support.deployments.billing import HOUR, PartnerSite, make_charged_span
from tests.support.random_words import strip_random_words

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
ODD = '=cmd|"<b>x</b>'
FORM = {
    "role": "requestor",
    "currency": "eur",
    "fee": "2",
    "core_fee": "0.1",
    "unit": "hour",
    "period": "month",
}


@pytest.fixture
def lab(people):
    """Bob has spent 3 EUR there and Alice 5 USD, and the site has spent 10 EUR here."""
    noon = timezone.now().replace(hour=12)
    with time_machine.travel(noon):
        found, begin = PartnerSite(people.node), noon - timedelta(hours=11)
        bob, alice = (
            {"given": False, "owner": people.identity(name), "person": name, "person_name": name}
            for name in ("bob", "alice")
        )
        Charge.objects.bulk_create(
            [
                make_charged_span(found.did, begin, 3 * HOUR, name=ODD, **bob),
                make_charged_span(found.did, begin, 5 * HOUR, name="of-alice", currency="USD", **alice),
                make_charged_span(found.did, begin, 10 * HOUR, name="guest", person="0123456789abcdef"),
            ]
        )
        yield found


@pytest.fixture
def dms(people, monkeypatch, capsys):
    def call(session, path, payload=None):
        return invoke(
            identity=people.identity("alice"), path=path, payload=payload or {}, source="cli"
        ).wire()

    def run(group, *args):
        group.main(list(args), standalone_mode=False)
        return capsys.readouterr().out

    monkeypatch.setattr(Session, "call", call)
    return run


def saved(response):
    async def read():
        return b"".join([chunk async for chunk in response]).decode()

    return async_to_sync(read)()


def signed(people, lab):
    people.client("alice").post("/costs/", {"site": lab.did})
    return lab.signs(lab.claim(), guest=(9 * HOUR, "9"))


def test_an_operator_sees_both_directions_and_a_balance_for_each_currency(people, lab):
    page = people.client("alice").get("/costs/")
    assert "They owe 7.00 EUR, you owe 5.00 USD" in page.text
    assert "person 012345" in page.text
    assert list(page.context["charts"].values()) == [
        "EUR given",
        "Hours given",
        "EUR taken",
        "USD taken",
        "Hours taken",
    ]
    assert "10.00 EUR" in people.client("alice").get("/lending/").context["earned"]


@pytest.mark.parametrize("by", ["person", "team", "deployment", "machine"])
def test_a_person_sees_only_their_own_spending(people, lab, by):
    signed(people, lab)
    browser = people.client("bob")
    for more in ({}, {"site": lab.did}):
        text = strip_random_words(browser.get("/costs/", {"by": by, **more}).text)
        assert "3.00 EUR" in text
        assert [one for one in ("USD", "of-alice", "guest", "10.00", "9.00", "<b>x") if one in text] == []
    table = saved(browser.get("/costs/", {"by": by, "as": "csv"}))
    assert [row["amount"] for row in csv.DictReader(io.StringIO(table))] == ["3.00000000"]


def test_csv_exports_escape_names_that_look_like_formulas(people, lab, dms):
    table = saved(people.client("alice").get("/costs/", {"by": "deployment", "as": "csv"}))
    assert {row["deployment"]: row["amount"] for row in csv.DictReader(io.StringIO(table))}[
        f"'{ODD}"
    ] == "3.00000000"
    assert sorted(dms(statement, "month", "--by", "deployment", "--csv").splitlines()) == sorted(
        table.splitlines()
    )


@pytest.mark.parametrize(
    "query", [{"month": "soon"}, {"month": "2000-01"}, {"page": "9999999"}, {"site": "did:\0"}, {"by": "x"}]
)
def test_costs_page_tolerates_invalid_query_parameters(people, lab, query):
    assert people.client("alice").get("/costs/", query).status_code == 200


def test_statement_shows_both_totals_and_escapes_the_reference(people, lab, dms):
    row = signed(people, lab)
    lab.does(row, Deed.PAY, ODD)
    browser, url = people.client("alice"), f"/costs/statements/{row.pk}/"
    page = browser.get(url).text
    assert "You counted 36,000 s · 10.00000000 EUR" in page and "They counted 32,400 s · 9 EUR" in page
    assert "&lt;b&gt;x" in page and "verified" not in page
    assert "provider: 36,000 s" in dms(statement, "show", row.pk[:6])
    assert "lab pays" in dms(statement, "list")
    assert list(Notice.objects.filter(to__name="alice").order_by("pk").values_list("title", flat=True))[
        -1
    ] == ("lab says that 9.00 EUR is paid: please confirm")
    browser.post(url, {"confirm": "1"})
    assert Statement.objects.get().standing == "paid"
    assert browser.get(url, {"as": "json"}).json() == Statement.objects.get().document
    assert saved(browser.get(url, {"as": "csv"})).splitlines()[1].endswith("32400,9")


def test_only_an_administrator_can_share_user_names_with_a_site(people, lab):
    assert people.client("bob").post("/costs/", {"site": lab.did, "names": "1"}).status_code == 403
    page = people.client("alice").post("/costs/", {"site": lab.did, "names": "1"}, follow=True)
    assert ("Stop telling names" in page.text, Peer.objects.get().gets_names) == (True, True)


def test_a_budget_is_set_on_the_page_and_seen_by_its_person(people, lab, dms):
    browser = people.client("alice")
    assert "such as 200 EUR" in browser.post("/costs/budgets/", {"holder": "bob", "amount": "5"}).text
    browser.post("/costs/budgets/", {"holder": "bob", "amount": "4 eur"})
    assert "75 %" in dms(budget, "set", "alice", "1", "USD")
    for url in ("/costs/", "/costs/budgets/"):
        text = people.client("bob").get(url).text
        assert "3.00 EUR of 4.00 EUR · 75 %" in text and "USD" not in strip_random_words(text)
    dms(budget, "remove", "bob")
    assert Budget.objects.get().identity.name == "alice"


@pytest.mark.parametrize("model", [one.value for one in Model])
def test_form_and_command_propose_the_same_contract_for_each_pricing_model(people, lab, dms, model):
    last = (timezone.now() + timedelta(days=9)).date()
    entered = FORM | {
        "site": lab.did,
        "model": model,
        "end": last,
        "notice": "2d",
        "memory": "8GiB",
        "text": ODD,
    }
    page = people.client("alice").post("/costs/contracts/new/", entered, follow=True)
    assert "waits for lab" in page.text and "<b>x" not in page.text
    fee = ("--core-fee", "0.1") if model == Model.RESOURCES else ("--fee", "2")
    rest = ("--end", str(last + timedelta(days=1)), "--notice", "2d", "--memory", "8GiB", "--terms", ODD)
    assert "PROPOSED" in dms(
        contract, "new", "--provider", "lab", "--model", model, "--currency", "EUR", *fee, *rest
    )
    first, second = (
        row.paper.terms.model_dump(exclude={"nonce": True, "proposed_at": True, "duration": {"start_date"}})
        for row in Contract.objects.all()
    )
    assert first == second


def test_contract_form_shows_each_error_at_its_field(people, lab):
    entered = FORM | {
        "site": lab.did,
        "model": "periodic",
        "fee": "0,5",
        "end": "9999-01-01",
        "notice": "x",
        "disk": "big",
    }
    assert set(people.client("alice").post("/costs/contracts/new/", entered).context["form"].errors) == {
        "fee",
        "end",
        "notice",
        "disk",
    }
    past = FORM | {"site": lab.did, "model": "periodic", "end": "2020-01-01"}
    assert set(people.client("alice").post("/costs/contracts/new/", past).context["form"].errors) == {"end"}


def test_a_deployer_sees_only_the_signed_contracts_under_which_they_could_deploy(people, lab):
    usable, given = lab.contract(provides=True), lab.contract()
    lab.sends(lab.proposal(provides=True))
    assert [
        one["it"].contract_did for one in people.client("bob").get("/costs/contracts/").context["rows"]
    ] == [usable.did]
    found = [
        people.client("bob").get(f"/costs/contracts/{one.did[13:]}/").status_code for one in (usable, given)
    ]
    assert found == [200, 404]


@contextmanager
def measured(costs):
    """Append the number of the block's queries and the peak of its memory."""
    tracemalloc.start()
    try:
        with CaptureQueriesContext(connection) as queries:
            yield
        costs.append((len(queries), tracemalloc.get_traced_memory()[1]))
    finally:
        tracemalloc.stop()


def charge_a_sweep(site, begin, count):
    """Store a cent for each of so many jobs of seven people. `bulk_create` is slow for 100,000."""
    # The id of a deployment has 64 characters: these 58, and up to six digits of `n`.
    first = make_charged_span(site.did, begin, 36, subject=secrets.token_hex(29))
    first.save()
    columns = [f'"{field.column}"' for field in Charge._meta.concrete_fields if not field.primary_key]
    differing = {
        '"subject"': "subject || n",
        '"name"': "'sweep-' || n",
        '"person"': "'000000000000000' || (n %% 7)",
        '"start"': '"start" + n',
        '"end"': '"end" + n',
    }
    values, table = ", ".join(differing.get(one, one) for one in columns), Charge._meta.db_table
    with connection.cursor() as cursor:
        cursor.execute(
            f"INSERT INTO {table} ({', '.join(columns)})"
            " WITH RECURSIVE numbers(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < %s)"
            f" SELECT {values} FROM {table}, numbers WHERE id = %s",
            [count, first.pk],
        )
    first.delete()


@pytest.mark.parametrize("form", ["statement", "page", "csv"])
@pytest.mark.parametrize(
    "many",
    [
        2_000,
        pytest.param(20_000, marks=[pytest.mark.release, pytest.mark.sqlite]),
        pytest.param(100_000, marks=[pytest.mark.release, pytest.mark.soak]),
    ],
)
def test_large_monthly_statement_has_bounded_queries_and_memory(people, lab, many, form):
    browser, costs = people.client("alice"), []
    begin = (timezone.now().replace(day=1) - timedelta(days=1)).replace(day=1)
    for count in (100, many):
        Peer.objects.all().delete()
        site = PartnerSite(people.node)
        charge_a_sweep(site, begin, count)
        asked = {"month": f"{begin:%Y-%m}", "site": site.did, "by": "deployment", "as": form}
        browser.get("/costs/")
        with measured(costs) if form == "statement" else nullcontext():
            row = site.signs(site.claim())
        assert row.totals[0]["amount"] == f"{count // 100}.00"
        if form != "statement":
            with measured(costs):
                answer = browser.get("/costs/", asked)
            shown = saved(answer).count("sweep-") if form == "csv" else answer.context["page"].paginator.count
            assert shown == count
    assert (row.paper.statement.grouping, len(row.paper.statement.lines)) == ("person", 7)
    (queries_of_100, _), (queries, peak_bytes) = costs
    assert queries == queries_of_100
    assert peak_bytes < 5 << 20
