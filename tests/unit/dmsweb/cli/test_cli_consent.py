"""The commands with which people choose whose machines run their work, and owners pause lending."""

import json
from pathlib import Path

import pytest
from django.utils import timezone

from capabilities.models import Organisation, Team
from deployments.models import AcceptedSite, Deployment, LendingPause, OwnMachinesRule, Router
from deployments.rules.ports import close_ports
from dmsweb.setup.upgraded import SIGNS
from node.models import Computer, Image, Peer
from tests.support.deployments import factories
from tests.support.guest_accounts import make_guest_account

pytestmark = pytest.mark.ci

COMPOSE = "name: shop\nservices:\n  web:\n    image: web:${TAG}\n"


def test_lending_lists_the_work_of_other_sites(dms, guest):
    said = dms("lending")
    assert "this site lends to physics-lab" in said
    assert "lends 0.5 cores" in said
    assert said.splitlines()[-1].split()[:3] == [guest.key[:8], "fit", "physics-lab"]
    assert [one["ID"] for one in json.loads(dms("lending --json"))["Work"]] == [guest.key]


def test_commands_for_sites_list_end_and_clean_up_after_a_guest_account(dms):
    lena = make_guest_account("lena")
    Computer.objects.create(identity=lena, endpoint_key="ab" * 32, name="macbook", token_key="key")
    assert "this site lends to lena" in dms("lending")
    assert "macbook (never seen)" in dms("machines peers list")
    assert f"ended the agreement with {lena.did}" in dms("machines peers end lena")
    assert "lending clean lena removes its files" in dms("lending")
    assert "the account, with its schedules" in dms("lending clean lena --yes")
    assert "lena" not in dms("lending")


def test_only_an_administrator_pauses_and_resumes_lending(dms):
    assert "alice has paused lending" in dms("lending pause")
    dms.person = "bob"
    assert "/dms/node/onboarding/lending/pause" in dms("lending resume", 1)
    assert LendingPause.objects.exists()
    dms.person = "alice"
    assert "lends to nobody yet" in dms("lending resume")
    assert not LendingPause.objects.exists()


def test_own_machines_sets_and_shows_the_choice_of_a_person(dms, people):
    dms.person = "bob"
    assert dms("own-machines on") == dms("own-machines") == "your work stays on the machines of this site\n"
    assert OwnMachinesRule.objects.get().identity == people.identity("bob")
    assert "accepted sites" in dms("own-machines off")
    assert not OwnMachinesRule.objects.exists()


def test_own_machines_sets_the_choice_of_a_team(dms):
    team = Team.objects.create(organisation=Organisation.objects.create(name="lab"), name="x")
    assert "--team needs on or off" in dms("own-machines --team lab/x", 2)
    assert "the team lab/x stays" in dms("own-machines on --team lab/x")
    assert OwnMachinesRule.objects.get().team == team
    assert "the work of the team lab/x may use the machines of other owners" in dms(
        "own-machines off --team lab/x"
    )
    assert not OwnMachinesRule.objects.exists()


def test_accept_site_adds_and_removes_an_accepted_site_by_name(dms):
    did = Peer.objects.create(did=factories.make_owner().did, name="physics-lab", via="hello").did
    dms.person = "bob"
    assert "knows no site 'physics'" in dms("accept-site physics", 1)
    assert "accepted sites: none" in dms("accept-site")
    assert "physics-lab is accepted" in dms("accept-site physics-lab")
    assert "accepted sites: physics-lab" in dms("accept-site")
    assert "--off needs a site" in dms("accept-site --off", 2)
    assert AcceptedSite.objects.get().site == did
    assert "physics-lab is no longer accepted" in dms("accept-site physics-lab --off")
    assert "has not accepted" in dms("accept-site physics-lab --off", 1)
    dms("own-machines on")
    assert dms("accept-site physics-lab").startswith("physics-lab is accepted\nyour work stays")


@pytest.mark.parametrize(
    "line",
    [
        "deploy -f ensemble.json",
        "apply -f ensemble.json",
        "run -d --executor process",
        "run -d --service web",
    ],
)
def test_own_machines_option_is_stored_on_a_new_deployment(dms, line):
    Path("compose.yaml").write_text(COMPOSE.replace("${TAG}", "1"))
    dms(f"{line} --own-machines{' true' if line.startswith('run') else ''}")
    assert Deployment.objects.get().machines == "own"


def test_apply_stores_own_machines_option_even_if_the_file_is_unchanged(dms):
    dms("apply -f ensemble.json")
    assert Deployment.objects.get().machines == "any"
    for option in ("--own-machines", ""):
        dms(f"apply -f ensemble.json {option}")
        assert Deployment.objects.get().machines == "own"


def test_plan_with_own_machines_explains_why_no_other_site_bids(dms):
    Peer.objects.create(did=factories.make_owner().did, name="physics-lab", via="hello")
    large = factories.make_allocation(
        resources={"cpu": {"cores": 64}, "ram": {"size": 1}, "disk": {"size": 1}}
    )
    Path("large.json").write_text(json.dumps(factories.make_ensemble({"one": large})))
    assert "only the machines of this site" in dms("plan -f large.json --own-machines", 1)


@pytest.mark.parametrize("named", ["", "-p shop"])
def test_compose_run_uses_the_variables_passed_to_compose(dms, named):
    for name, text in (("compose.yaml", COMPOSE), (".env", "TAG=usual"), ("other.env", "TAG=other")):
        Path(name).write_text(text)
    dms("deploy")
    dms(f"compose {named} --env-file other.env run -d web true")
    assert "web:other" in Deployment.objects.get(name="shop-web-run").source


def test_lending_lists_every_port_of_a_guest(dms, people, guest):
    port = {"private": 80, "protocol": "tcp"}
    guest.job.allocations.update(ports=[*close_ports([port | {"public": 20080}]), port | {"public": 20443}])
    report = {"member": "m", "endpoints": [{"host": "192.168.1.5", "port": 30000}]}
    Router.objects.create(deployment=guest.job, node=people.node, plan={}, report=report)
    assert [line.split()[:3] for line in dms("lending").splitlines()[-3:]] == [
        ["20443/tcp", "your", "network"],
        ["30000/udp", "your", "network"],
        ["127.0.0.1:20080/tcp", "this", "machine"],
    ]
    page = people.client("alice").get("/lending/").text
    assert (page.count("Your network"), page.count("This machine only")) == (2, 1)


def test_allowances_for_guests_go_to_everybody(dms, people):
    dms("machines allow public_ports images docker.io/library/thesis lab/tool:2")
    assert people.node.allowances == ["images lab/tool:2", "images thesis:latest", "public_ports"]
    assert "only guests need" in dms("machines allow public_ports --for bob", 1)
    assert "not the name of an image" in dms("machines allow images /srv/media", 1)
    dms("machines allow images thesis --withdraw")
    assert people.node.allowances == ["images lab/tool:2", "public_ports"]


def test_upgrade_names_the_guests_that_now_need_an_allowance(dms, people, guest):
    def list_affected():
        return [list(SIGNS[sign](timezone.now())) for sign in ("guest_ports", "guest_images")]

    Image.objects.create(node=people.node, image_id="sha256:" + "a" * 64, names=["thesis:1"])
    assert list_affected() == [[], []]
    guest.job.allocations.update(
        ports=[{"public": 20080, "private": 80, "protocol": "tcp"}], image="sha256:" + "a" * 64
    )
    assert list_affected() == [["fit"], ["thesis:1"]]
    dms("machines allow public_ports images thesis:1")
    assert list_affected() == [[], []]
