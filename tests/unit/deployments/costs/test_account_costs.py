"""A guest account pays the machine's price by the lender's meter, and is asked first."""

import pytest
from django.utils import timezone

from capabilities.services import ensure_user_identity
from deployments.costs.services.meter import meter_volumes
from deployments.models import Charge
from dmsweb.accounts.services import create_user
from node.models import Node, Volume
from node.profile.rules.money import Rates
from node.selectors import get_own_site_name
from tests.support.deployments import factories
from tests.support.deployments.billing import DAY, HOUR, read_meter
from tests.support.deployments.scene import Scene, make_service
from tests.support.guest_accounts import make_guest_account

pytestmark = [pytest.mark.ci, pytest.mark.django_db, pytest.mark.postgresql]
SERVICE = factories.make_ensemble({"web": make_service(cores=0.5)}, metadata={"name": "shop"})
COSTS = "/dms/node/cost/list"
TWO_EUR = [{"amount": "2.00", "currency": "EUR"}]


@pytest.fixture
def lena(node) -> Scene:
    """Return the scene of the guest account lena. Its `bob` is another guest account."""
    root = ensure_user_identity(create_user("root", admin=True))
    return Scene(node, root, make_guest_account("lena", days=60), make_guest_account("omar"))


def set_price(scene: Scene, text: str) -> None:
    Node.objects.filter(pk=scene.node.pk).update(price=Rates.parse(text).document())
    scene.node.refresh_from_db()


def run_at_any_price(scene: Scene) -> None:
    scene.key = scene.ask("new", Ensemble=SERVICE, Agreed=True)["EnsembleID"]
    scene.work()


def test_guest_is_asked_only_before_work_that_costs(lena):
    assert lena.ask("price", Ensemble=SERVICE)["Ask"] == ""
    set_price(lena, "2 EUR per core")
    question = "it costs 1 EUR an hour; you are asked before any work that costs money"
    assert (
        lena.ask("price", Ensemble=SERVICE)["Ask"] == lena.refusal("new", Ensemble=SERVICE).detail == question
    )
    assert lena.ask("price", lena.root, Ensemble=SERVICE)["Ask"] == ""
    lena.ask("price/limit", Limit={"amount": "1", "currency": "EUR"})
    assert lena.ask("price", Ensemble=SERVICE)["Ask"] == ""


def test_each_side_sees_the_same_amount_from_its_own_side(lena, machine):
    set_price(lena, "2 EUR per core")
    run_at_any_price(lena)
    machine.passes(2 * HOUR)
    lena.ask("/dms/node/peers/end", lena.root, DID="lena")
    lena.work()
    machine.passes(HOUR)

    [owed] = lena.ask(COSTS, lena.root, Site="lena")["Sites"]
    assert (owed["Name"], owed["Given"]["Amounts"], owed["Balance"]) == ("lena", TWO_EUR, TWO_EUR)
    costs = lena.ask(COSTS)
    [debt], [line] = costs["Sites"], costs["Lines"]
    assert (debt["Name"], debt["Taken"]["Amounts"], debt["Given"]["Amounts"]) == (
        get_own_site_name(),
        TWO_EUR,
        [],
    )
    assert (line["Name"], line["Given"], line["Seconds"]) == ("lena", False, 2 * HOUR)
    assert lena.ask(COSTS, lena.bob, Site="lena")["Sites"] == []
    assert lena.refusal("/dms/node/cost/statement/close", lena.root, Site="lena").code == "guest_account"


def test_volume_of_an_account_is_charged_to_it(lena, machine):
    set_price(lena, "3 EUR per GiB-month")
    run_at_any_price(lena)
    Volume.objects.create(node=lena.node, owner=lena.alice, folder="lena", name="data", used_bytes=1)
    meter_volumes(timezone.now())
    machine.passes(10 * DAY)
    assert read_meter(owner=lena.alice, kind="volume") == (0, "1 EUR")


def test_used_up_budget_refuses_new_work_of_an_account(lena, machine):
    set_price(lena, "2 EUR per core")
    lena.ask("/dms/node/cost/budget/set", lena.root, For="lena", Amount="1 EUR")
    run_at_any_price(lena)
    machine.passes(HOUR)
    assert lena.refusal("new", Ensemble=SERVICE, Name="second", Agreed=True).code == "budget_used_up"


def test_machine_that_requires_a_contract_declines_an_account(lena):
    Node.objects.update(preferences={"require_contracts_for_deployment": True})
    lena.node.refresh_from_db()
    run_at_any_price(lena)
    assert "only under a contract, which only a site can sign" in str(lena.row.reasons)
    assert not Charge.objects.exists()
