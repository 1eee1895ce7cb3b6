"""The pages of nodes: what the machine is, offers, holds, used and did; onboarding with every error at its field."""

from datetime import timedelta

import pytest
from django.test import Client
from django.utils import timezone

from capabilities.config.numbers import NUMBERS
from capabilities.models import AuditEntry
from capabilities.services import grant_capabilities
from dmsweb.accounts.roles import assign_role
from dmsweb.accounts.token.services import create_api_token
from node.machines.services.hardware import record_external_containers
from node.models import (
    ForeignContainer,
    Node,
    NodeEvent,
    Onboarding,
    PortReservation,
    Reservation,
    UsageSample,
)
from node.outside import OUTSIDE
from node.workers.selectors import compute_node_state
from tests.support.deployments.factories import GIB
from tests.support.node.hardware import make_node
from tests.support.random_words import strip_random_words

pytestmark = pytest.mark.ci


class Machine:
    """A machine with 4 cores, 16 GiB and 100 GiB of disk on which nothing happens."""

    def hardware(self):
        return {"cpu": {"cores": 4}, "ram": {"size": 16 * GIB}, "disk": {"size": 100 * GIB}, "gpus": []}

    def usage(self):
        return {
            "cpu": {"percent": 0.0, "cores": 4},
            "ram": {"size": 16 * GIB, "used": GIB},
            "disk": {"size": 100 * GIB, "used": GIB, "free": 99 * GIB},
            "gpus": [],
        }

    def is_port_busy(self, port):
        return False


@pytest.fixture
def machine(monkeypatch):
    monkeypatch.setattr(OUTSIDE, "probe", Machine())


def test_the_node_page_shows_ledger_ports_and_events(people):
    Reservation.objects.create(
        node=people.node, owner=people.identity("bob"), deployment_id="d" * 64, allocation_id=f"{'d' * 64}_here.hello",
        state="allocated", cpu_centicores=50, ram_bytes=GIB, disk_bytes=GIB,
    )  # fmt: skip
    PortReservation.objects.create(node=people.node, port=20_000, allocation_id=f"{'d' * 64}_here.hello")
    NodeEvent.objects.create(node=people.node, kind="onboarded", text="2 cores offered")
    path = f"/nodes/{people.node.pk}/"
    for name in ("alice", "bob"):
        page = people.client(name).get(path, {"tab": "work"}).text
        assert ">hello<" in page
        assert "20000" in page
        assert "2 cores offered" in people.client(name).get(path, {"tab": "events"}).text
        overview = people.client(name).get(path, {"tab": "unknown"}).text
        assert "0.5 of 2 cores in use" in overview and ">hello<" not in overview
    stranger = people.client("charlie").get(path, {"tab": "work"}).content.decode()
    assert ">hello<" not in stranger
    assert "20000" not in strip_random_words(stranger)


def test_node_page_without_an_offer_explains_onboarding(people):
    people.node.hardware, people.node.last_seen_at = {}, None
    people.node.save()
    Onboarding.objects.all().delete()
    page = people.client("alice").get(f"/nodes/{people.node.pk}/").content.decode()
    assert "offers nothing yet" in page
    assert "./dms machines onboard" in page
    assert people.client("alice").get(f"/nodes/{people.node.pk}/onboard/").status_code == 200


def test_node_state_follows_heartbeat_and_onboarding(people):
    now = timezone.now()
    people.node.last_seen_at = now
    assert compute_node_state(people.node, now) == "ready"
    assert compute_node_state(people.node, now + timedelta(hours=1)) == "node lost"
    assert compute_node_state(None) == "unknown"
    Onboarding.objects.all().delete()
    people.node.refresh_from_db()
    assert compute_node_state(people.node, now) == "not onboarded"


def test_samples_are_returned_as_percent_series(people):
    now = timezone.now()
    UsageSample.objects.bulk_create(
        UsageSample(
            node=people.node, at=now - timedelta(seconds=10 * number), cpu_percent=12.5, ram_used_bytes=4 * GIB,
            disk_used_bytes=50 * GIB,
        )
        for number in range(100)
    )  # fmt: skip
    path = f"/nodes/{people.node.pk}/samples/"
    answer = people.client("bob").get(path).json()
    assert len(answer["at"]) == 100
    assert answer["at"] == sorted(answer["at"])
    assert {line["name"]: line["values"][0] for line in answer["series"]} == {
        "CPU": 12.5,
        "Memory": 25.0,
        "Disk": 50.0,
    }
    few = people.client("bob").get(f"{path}?series=CPU&window=day").json()
    assert [line["name"] for line in few["series"]] == ["CPU"]


def test_long_series_are_downsampled(people):
    now = timezone.now()
    UsageSample.objects.bulk_create(
        UsageSample(
            node=people.node,
            at=now - timedelta(minutes=number),
            cpu_percent=1,
            ram_used_bytes=1,
            disk_used_bytes=1,
        )
        for number in range(1000)
    )
    answer = people.client("bob").get(f"/nodes/{people.node.pk}/samples/?window=day").json()
    assert 250 <= len(answer["at"]) <= 360


def test_onboarding_form_stores_the_offer_and_is_audited(people, machine):
    path = f"/nodes/{people.node.pk}/onboard/"
    answer = people.client("alice").post(path, {"cpu": "1.5", "ram": "4", "disk": "20"})
    assert answer.status_code == 302, answer.context["form"].errors
    offered = Onboarding.objects.get()
    assert (offered.cpu_centicores, offered.ram_bytes, offered.disk_bytes) == (150, 4 * GIB, 20 * GIB)
    assert AuditEntry.objects.filter(
        path="/dms/node/onboarding/onboard", outcome="allowed", source="web"
    ).exists()


def test_shown_onboard_command_names_a_worker_node_and_valid_amounts(people, machine):
    hardware = {"cpu": {"cores": 4}, "ram": {"size": 25_268_301_824}, "disk": {"size": 100 * GIB}}
    further = make_node("further")
    Node.objects.filter(pk=further.pk).update(hardware=hardware)
    page = people.client("alice").get(f"/nodes/{further.pk}/onboard/").content.decode()
    assert f"./dms machines onboard --node {further.name} --cpu 2" in page
    # What is shown as the least is not less than the least.
    assert "2.36 GiB to 21.17 GiB of 23.53 GiB" in page
    page = people.client("alice").get(f"/nodes/{people.node.pk}/onboard/").content.decode()
    assert "--node" not in page


def test_onboarding_form_shows_each_error_at_its_field(people, machine):
    path = f"/nodes/{people.node.pk}/onboard/"
    answer = people.client("alice").post(path, {"cpu": "99", "ram": "900", "disk": "5000"})
    assert answer.status_code == 422
    errors = answer.context["form"].errors
    assert {"cpu", "ram", "disk"} <= set(errors)
    assert answer.content.decode().count("field-error") >= 3
    missing = people.client("alice").post(path, {"cpu": "x"})
    assert {"cpu", "ram", "disk"} <= set(missing.context["form"].errors)
    assert Onboarding.objects.get().cpu_centicores == 200


def test_offboarding_is_refused_with_the_reason_while_work_holds_resources(people, machine):
    Reservation.objects.create(
        node=people.node, owner=people.identity("bob"), deployment_id="d" * 64, allocation_id="a", state="allocated",
        cpu_centicores=50, ram_bytes=GIB, disk_bytes=GIB,
    )  # fmt: skip
    client, path = people.client("alice"), f"/nodes/{people.node.pk}/offboard/"
    refused = client.post(path, follow=True)
    assert Onboarding.objects.exists()
    assert b"alert-error" in refused.content
    Reservation.objects.all().delete()
    client.post(path)
    assert not Onboarding.objects.exists()


def test_foreign_containers_are_listed_for_admins_and_only_counted_for_others(people):
    row = ForeignContainer(
        container_id="c" * 64, name="their-database", state="running", ram_used_bytes=1 << 30
    )
    stopped = ForeignContainer(container_id="d" * 64, name="their-old-one", state="exited")
    record_external_containers(people.node, "docker", [row, stopped], timezone.now())
    UsageSample.objects.create(
        node=people.node, cpu_percent=1.0, ram_used_bytes=3 << 30, disk_used_bytes=0, at=timezone.now()
    )
    path = f"/nodes/{people.node.pk}/?tab=work"
    for_alice = people.client("alice").get(path).content.decode()
    assert "their-database" in for_alice
    assert "1 running, 1 stopped" in for_alice
    for_bob = people.client("bob").get(path).content.decode()
    assert "their-database" not in for_bob
    assert "1 running, 1 stopped" in for_bob
    assert "1 GiB</span> in these containers" in for_bob
    assert "2 GiB</span> by the system" in for_bob
    assert people.client("alice").get(f"/api/v1/nodes/{people.node.pk}/foreign/").json()["total"] == 2
    assert people.client("bob").get(f"/api/v1/nodes/{people.node.pk}/foreign/").json()["total"] == 0


def test_node_list_shows_offline_duration_and_marks_the_host(people):
    further = make_node("further")
    for seen, left, word in (
        (timedelta(seconds=NUMBERS.node_lost_after_s + 1), None, "Not answering"),
        (timedelta(), timedelta(), "Offline"),
    ):
        now = timezone.now()
        Node.objects.filter(pk=further.pk).update(
            last_seen_at=now - seen, left_at=None if left is None else now - left
        )
        page = people.client("alice").get("/nodes/").content.decode()
        assert "runs the site" in page
        row = page.partition(f'id="node-{further.pk}"')[2].partition("</tr>")[0]
        assert word in row
        assert "for <time" in row
        assert word in people.client("alice").get(f"/nodes/{further.pk}/").content.decode()


@pytest.mark.sqlite  # what is missing is another database
def test_join_command_is_shown_once_or_the_missing_requirement_is_named(people, monkeypatch):
    alice = people.client("alice")
    refused = alice.post("/nodes/invite/", {"node": "two"})
    assert refused.status_code == 409
    assert "the database is SQLite" in refused.content.decode()
    given = {"database_url": "postgresql://x", "redis_url": "redis://y", "faults": [], "warnings": ["look"]}
    monkeypatch.setattr(OUTSIDE, "shared", lambda: given)
    monkeypatch.setenv("DMS_ADVERTISE", "https://dms.example.org")
    page = alice.post("/nodes/invite/", {"node": "two"}).content.decode()
    assert "./dms machines worker --node two --join" in page
    assert "look" in page
    assert "--join" not in alice.get("/nodes/").content.decode()
    assert "Add a machine" not in people.client("bob").get("/nodes/").content.decode()


def test_all_capabilities_of_the_node_do_not_suffice_to_invite_a_machine(people, monkeypatch):
    given = {"database_url": "postgresql://x", "redis_url": "redis://y", "faults": [], "warnings": []}
    monkeypatch.setattr(OUTSIDE, "shared", lambda: given)
    monkeypatch.setenv("DMS_ADVERTISE", "https://dms.example.org")
    grant_capabilities(people.node.identity, people.identity("bob").did, ["/dms/node"], timedelta(hours=1))
    bob = people.client("bob")
    assert "Add a machine" not in bob.get("/nodes/").content.decode()
    assert bob.post("/nodes/invite/").status_code == 403
    tokens = {
        "bob's": (people.bob, (), 403),
        "a narrowed one": (people.alice, ["/dms/node"], 403),
        "the command line's": (people.alice, (), 200),
    }
    for name, (user, capabilities, status) in tokens.items():
        bearer = {"authorization": f"Bearer {create_api_token(user, name, capabilities=capabilities)}"}
        answer = Client(headers=bearer).post("/api/v1/dms/node/workers/invite", {}, "application/json")
        assert answer.status_code == status, name


@pytest.mark.parametrize(("role", "may_offer"), [("operator", True), ("deployer", False)])
def test_list_offers_a_machine_to_everybody_who_may_onboard_it(people, role, may_offer):
    Onboarding.objects.all().delete()
    assign_role(people.bob, role)
    assert (">Offer it<" in people.client("bob").get("/nodes/").text) is may_offer
