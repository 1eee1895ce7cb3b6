"""The default offer, the sizes and the templates work together on a typical PC."""

import pytest

from deployments.app_templates.rules import extract_template_values, render_template
from deployments.bids.rules.signed import BidTerms, GpuKind
from deployments.models import Deployment
from deployments.pages.form import rules
from deployments.pages.form.draft import load_site_templates, start_draft
from deployments.pages.form.summary import list_card_tiles
from deployments.placement.choice import PricedBid
from node.machines.forms import OnboardForm
from node.models import Node
from node.profile.rules.money import Rates
from tests.support.gpus.machines import DESKTOP, GAME, GAMING_PC, MACHINES
from tests.support.web.gpu_pc import GIB, list_cards, make_job

pytestmark = pytest.mark.ci


def test_first_offer_is_sized_to_the_machine_and_replaces_the_demo_offer(pc):
    pc.onboard(cpu=1, ram=4, disk=2, NoGPU=True, Provisional=True)
    pc.change_card(0, processes=(DESKTOP, GAME))
    offer = pc.onboard()
    assert (offer["cpu"]["cores"], offer["ram"]["size"], offer["disk"]["size"]) == (8, 15.5 * GIB, 200 * GIB)
    assert [gpu["vendor"] for gpu in offer["gpus"]] == ["NVIDIA"] * 2


@pytest.mark.parametrize("choice", [{"NoGPU": True}, {"GPUs": "1:6"}, {"GPUs": "0"}])
def test_changing_one_amount_keeps_all_other_choices(pc, choice):
    before = pc.onboard(ram="9000MB", **choice)
    pc.probe.ram_used_bytes = 28 * GIB
    pc.change_card(0, lost=True)
    assert pc.onboard(cpu=3) == before | {"cpu": {"cores": 3}}

    form = OnboardForm(OnboardForm(node=pc.node).initial | {"cpu": 2}, node=pc.node)
    assert form.is_valid()
    assert pc.onboard(**form.payload()) == before | {"cpu": {"cores": 2}}

    pc.install(GAMING_PC)
    assert len(pc.onboard(GPUs="all")["gpus"]) == 2


def test_onboarding_says_why_cards_are_missing_and_offers_them_later(pc):
    pc.install(MACHINES["mismatched driver"])
    assert "restart of the machine" in pc.invoke("/dms/node/onboarding/onboard")["notes"][0]
    pc.install(GAMING_PC)
    assert len(pc.onboard()["gpus"]) == 2


def test_every_size_and_template_fits_the_default_offer(pc):
    pc.onboard()
    templates = load_site_templates()
    # These spread over several machines unless they are told otherwise.
    one_machine = {"machines": "1", "workers": "1"}
    ensembles = {
        name: render_template(template, template.samples | one_machine)
        for name, template in templates.items()
    }
    plain = templates["container"]
    ensembles |= {
        size.key: render_template(plain, rules.derive_name_and_type(plain.samples | size.values))
        for size in rules.SIZES
    }
    ensembles["container"] = render_template(plain, rules.derive_name_and_type(plain.samples))
    assert {name: reason for name, text in ensembles.items() if (reason := pc.plan(text))} == {}


def test_refusal_says_when_only_the_offer_is_too_small(pc):
    pc.onboard(GPUs="0")
    job, only_the_offer = make_job(0), "the machine has enough, but its offer does not"
    job["allocations"]["main"]["resources"]["ram"]["size"] = 20
    assert only_the_offer in pc.plan(job)
    job["allocations"]["main"]["resources"]["ram"]["size"] = 40
    assert "40 GiB needed" in pc.plan(job) and only_the_offer not in pc.plan(job)
    assert only_the_offer in pc.plan(make_job("24GB"))


def test_template_states_what_its_own_image_needs(pc):
    pc.install(MACHINES["AMD"])
    pc.onboard()
    template = load_site_templates()["pytorch"]
    values = template.samples | {"gpus": "16GB"}
    assert "has no CUDA" in pc.plan(render_template(template, values))
    assert extract_template_values(template, render_template(template, values))["gpus"] == "16GB"
    assert not pc.plan(render_template(template, values | {"image": "rocm/pytorch"}))


def test_form_has_a_tile_for_each_kind_of_card(pc):
    pc.onboard()
    pc.change_card(0, processes=(GAME,))
    browser = pc.people.client("alice")
    cards = browser.get("/deployments/new/?template=workspace").context["cards"]
    assert [(card.memory_bytes // GIB, card.free, card.price) for card in cards] == [
        (8, 0, "No charge"),
        (24, 1, "No charge"),
    ]
    fields = {f"field-{name}": value for name, value in load_site_templates()["workspace"].samples.items()}
    browser.post(
        "/deployments/new/", {"mode": "form", "template": "workspace", "size": cards[1].size.key, **fields}
    )
    pc.advance(deployment := Deployment.objects.get())
    assert list_cards(deployment) == [1]


def test_job_form_preselects_a_gpu_if_a_machine_offers_one(pc):
    pc.onboard()
    draft = pc.people.client("alice").get("/deployments/new/?template=job").context["asked"]
    assert (draft.size, draft.values["gpus"]) == ("gpu", "1")


def test_tile_has_the_lowest_price_of_the_lent_cards_that_are_free(people):
    def make_bid(price, free):
        terms = BidTerms(
            rates=Rates.parse(f"{price} EUR per GPU").document(), gpus=(GpuKind("L4", 24 * GIB, free, 1),)
        )
        return PricedBid("here", Node(peer_id=price, site="did:key:other"), terms)

    bids = [make_bid("0.10", free=0), make_bid("0.40", free=1), make_bid("0.50", free=1)]
    (tile,) = list_card_tiles(start_draft(people.identity("bob"), "pytorch"), bids * 2)
    assert (tile.free, tile.offered, tile.price) == (2, 3, "from 0.40 EUR/h")
