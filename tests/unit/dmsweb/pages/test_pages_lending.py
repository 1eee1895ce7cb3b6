"""The page "Lending" shows an owner the work of other sites, and "Where my work runs" shows people their choices."""

from datetime import timedelta

import pytest
from django.urls import reverse
from django.utils import timezone

from deployments.engine.advance import deployment_advance
from deployments.models import AcceptedSite, Deployment, LendingPause, OwnMachinesRule, UsageHour
from dmsweb.accounts.token.services import create_api_token
from node.actors.invocation import invoke
from node.models import Computer, Onboarding, Peer
from tests.support.deployments import factories
from tests.support.guest_accounts import make_guest_account

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


def test_lending_shows_the_work_of_other_sites_against_the_offer(people, guest):
    own = factories.make_ensemble({"of-bob": factories.make_allocation("service")})
    deployment_advance(factories.submit_ensemble(people.node, people.identity("bob"), own).pk)
    page = people.client("alice").get("/lending/").content.decode()
    assert 'aria-label="Stop fit of physics-lab"' in page
    assert "0.5 of 2 lent · 0.5 yours" in page
    assert "of-bob" not in page
    assert people.client("bob").get("/lending/").status_code == 403


def test_site_without_an_offered_machine_does_not_claim_to_lend(people, guest):
    browser = people.client("alice")
    assert "You lend to" in browser.get("/lending/").text
    Onboarding.objects.all().delete()
    page = browser.get("/lending/").text
    assert "Once you offer a machine" in page and "You lend to" not in page


def test_lending_draws_a_column_for_each_day_with_work(people, guest):
    for ago, hours in ((2, 3), (9, 1.5)):
        UsageHour.objects.create(
            hour=timezone.now() - timedelta(days=ago),
            deployment_key=str(ago),
            node=people.node,
            owner=guest.site,
            cpu_held_ms=hours * 3_600_000,
        )
    page = people.client("alice").get("/lending/")
    assert [(one.y, one.height) for one in page.context["chart"].blocks][:2] == [(50, 50), (0, 100)]
    assert "guests: 3 core-hours</title>" in page.text


def test_owner_can_pause_lending_stop_a_guest_and_resume(people, guest):
    browser = people.client("alice")
    for _ in range(2):
        page = browser.post("/lending/", {"pause": "1"}, follow=True).content.decode()
    assert "alice paused lending" in page
    assert "Lending is paused" in browser.get("/").content.decode()
    assert LendingPause.objects.count() == 1
    assert not guest.job.stopping
    browser.post("/lending/", {"stop": guest.key})
    assert guest.job.stopping
    assert "Pause lending" in browser.post("/lending/", {"pause": "0"}, follow=True).content.decode()
    assert not LendingPause.objects.exists()


def test_user_can_accept_a_site_and_withdraw_the_acceptance(people):
    did = Peer.objects.create(did=factories.make_owner().did, name="physics-lab", via="hello").did
    browser = people.client("bob")
    assert (
        "Take back physics-lab"
        in browser.post("/account/machines/", {"accept": did}, follow=True).content.decode()
    )
    assert AcceptedSite.objects.get().identity == people.identity("bob")
    assert "physics-lab" not in people.client("charlie").get("/account/machines/").content.decode()
    browser.post("/account/machines/", {"withdraw": did})
    assert not AcceptedSite.objects.exists()


def test_only_team_managers_can_set_the_own_machines_rule_of_a_team(people):
    for path, payload in (
        ("organisation/new", {"Name": "lab"}),
        ("team/new", {"Name": "lab/x"}),
        ("organisation/member", {"Organisation": "lab", "User": "bob"}),
    ):
        invoke(identity=people.identity("alice"), path=f"/dms/{path}", payload=payload, source="rest")
    chosen = {"only": "1", "team": "lab/x"}
    assert (
        "may not change lab"
        in people.client("bob").post("/account/machines/", chosen, follow=True).content.decode()
    )
    assert not OwnMachinesRule.objects.exists()
    people.client("alice").post("/account/machines/", chosen)
    assert "its secrets stay" in people.client("bob").get("/account/machines/").content.decode()


def test_rest_accepts_and_returns_the_allowed_machines(people):
    asked = {"ensemble": factories.make_ensemble({"one": factories.make_allocation()}), "machines": "own"}
    browser = people.client("bob")
    assert browser.post("/api/v1/deployments/", asked, content_type="application/json").status_code < 300
    assert (
        browser.get(f"/api/v1/deployments/{Deployment.objects.get().pk}/").json()["machines_allowed"] == "own"
    )


@pytest.mark.parametrize("machines", ["own", "accepted"])
def test_deploying_again_keeps_own_machines_only(people, machines):
    Peer.objects.create(did=factories.make_owner().did, name="physics-lab", via="hello")
    page = people.client("bob").get(f"/deployments/new/?again={people.deploy(machines=machines).pk}")
    assert ('name="machines" value="own" checked' in page.text) is (machines == "own")


def test_owner_blocks_ends_and_cleans_up_after_a_guest_account(people):
    lena, browser = make_guest_account("lena"), people.client("alice")
    Computer.objects.create(identity=lena, endpoint_key="ab" * 32, name="macbook", token_key="key")
    for path in ("/lending/", "/peers/"):
        page = browser.get(path).text
        assert 'aria-label="Revoke macbook of lena"' in page and 'aria-label="End lena"' in page
    assert f'value="{lena.did}"' in browser.get(reverse("node-firewall", args=[people.node.pk])).text
    assert "Unblock lena" in browser.post("/lending/", {"block": lena.did}, follow=True).text
    assert "Clean up after the account lena" in browser.post("/lending/", {"end": lena.did}, follow=True).text
    clean_path = reverse("lending-clean", args=[lena.did])
    assert "It is disabled for good" in browser.get(clean_path).text
    assert 'id="guest-accounts"' not in browser.post(clean_path, follow=True).text


def test_owner_revokes_one_computer_of_a_guest_account(people):
    lena = make_guest_account("lena")
    lost, kept = (
        Computer.objects.create(
            identity=lena, endpoint_key=byte * 32, name=name, token_key=create_api_token(lena.user, name)[:15]
        )
        for byte, name in (("ab", "macbook"), ("cd", "desktop"))
    )
    page = people.client("alice").post("/lending/", {"revoke_computer": lost.pk}, follow=True).text
    assert "Revoke desktop of lena" in page and "Revoke macbook of lena" not in page
    assert list(Computer.objects.all()) == [kept]
