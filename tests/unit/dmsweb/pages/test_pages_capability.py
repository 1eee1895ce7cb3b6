"""The node's page and form of figures, price and preferences."""

import pytest
from django.utils import timezone

from node.models import BenchmarkRun, Node
from node.profile.rules.benchmark import VERSION, compute_hardware_hash

pytestmark = [pytest.mark.ci, pytest.mark.django_db]

FORM = {
    "name": "lab-1",
    "price": "0.50 EUR",
    "continent": "Europe",
    "country": "DE",
    "city": "Berlin",
    "coordinates": "52.52, 13.405",
    "executors": "docker, process",
    "owner_share": "50",
    "min_price": "0.10 EUR",
    "deny": "did:key:zbad",
    "lock_bids": "30 s",
    "ports_own_site": "80 - 65535",
    "zone": "Europe/Berlin",
    "hours": "mon-wed,fri 8:00-18:00\nsat-sun 22:00-06:00",
}


def test_benchmarks_are_public_and_preferences_visible_only_to_their_editors(people):
    node = people.node
    node.preferences = {"owners": {"allow": [], "deny": ["did:key:zbad"]}, "owner_share": 50.0}
    node.price = {"amount": "0.50", "currency": "EUR"}
    node.save()
    results = {"memory": {"value": 2 << 30, "unit": "bytes/s", "method": "sysbench 1.0.20"}}
    BenchmarkRun.objects.create(
        node=node,
        status="done",
        results=results,
        version=VERSION,
        hardware=compute_hardware_hash(node.hardware),
        ended_at=timezone.now(),
    )
    path = f"/nodes/{node.pk}/"
    for_alice = people.client("alice").get(f"{path}?tab=settings").content.decode()
    assert "2.00 GiB/s" in for_alice
    assert "0 allowed, 1 denied" in for_alice
    for_bob = people.client("bob").get(f"{path}?tab=settings").content.decode()
    assert "0.50 EUR, for an hour" in for_bob
    assert "sysbench 1.0.20" in for_bob
    assert "denied" not in for_bob
    assert people.client("bob").get(f"{path}capability/").status_code == 403
    assert people.client("bob").get(f"/api/v1{path}benchmarks/").json()["total"] == 1


def test_benchmark_button_requests_a_benchmark_run(people):
    path = f"/nodes/{people.node.pk}/"
    people.client("alice").post(f"{path}benchmark/")
    assert BenchmarkRun.objects.get().status == "wanted"
    assert "Measuring" in people.client("alice").get(f"{path}?tab=settings").content.decode()


def test_form_saves_all_settings_and_shows_them_again(people):
    path = f"/nodes/{people.node.pk}/capability/"
    answer = people.client("alice").post(path, FORM)
    assert answer.status_code == 302, answer.context["form"].errors
    node = Node.objects.get(pk=people.node.pk)
    assert node.name == str(node.identity) == "lab-1"
    refused = people.client("alice").post(path, FORM | {"name": "lab 1"})
    assert "letters, digits, dots" in str(refused.context["form"].errors["name"])
    assert (node.price, node.location["country"]) == ({"amount": "0.50", "currency": "EUR"}, "DE")
    assert node.preferences["opening_hours"]["open"] == [
        {"days": ["mon", "tue", "wed", "fri"], "from": "08:00", "to": "18:00"},
        {"days": ["sat", "sun"], "from": "22:00", "to": "06:00"},
    ]
    assert node.preferences["owner_share"] == 50.0
    assert node.preferences["lock_bids"] == 30.0
    assert node.preferences["ports_own_site"] == "80-65535"
    assert (
        "reserve their resources for 30 s"
        in people.client("alice").get(f"/nodes/{node.pk}/?tab=settings").content.decode()
    )
    shown = people.client("alice").get(f"{path}?tab=settings").content.decode()
    assert "mon,tue,wed,fri 08:00-18:00" in shown
    assert 'value="52.5,13.4"' in shown
    refused = people.client("alice").post(path, FORM | {"coordinates": "Berlin"})
    assert "not coordinates" in refused.context["form"].errors["coordinates"][0]
    assert people.client("alice").post(path, {}).status_code == 302
    node.refresh_from_db()
    assert (node.price, node.location, node.preferences) == ({}, {}, {})


def test_each_error_is_shown_at_its_field(people):
    wrong = {
        "price": "dear",
        "owner_share": "500",
        "allow": "alice",
        "zone": "Mars",
        "hours": "mon 08:00-18:00",
        "lock_bids": "1000",
        "ports_other_sites": "9-1",
    }
    answer = people.client("alice").post(f"/nodes/{people.node.pk}/capability/", wrong)
    assert answer.status_code == 422
    assert set(answer.context["form"].errors) == {
        *("price", "owner_share", "allow", "hours", "lock_bids", "ports_other_sites")
    }
    unread = people.client("alice").post(
        f"/nodes/{people.node.pk}/capability/", {"hours": "always", "lock_bids": "x"}
    )
    assert set(unread.context["form"].errors) == {"hours", "lock_bids"}
