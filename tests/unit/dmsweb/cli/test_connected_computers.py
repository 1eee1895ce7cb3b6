"""A computer joins a private network by its public key, and leaves with the right of its person. Routers are played."""

import base64
import random
import subprocess
from datetime import timedelta
from pathlib import Path
from typing import Any

import click
import pytest
from django.utils import timezone

from capabilities.rules.refusal import Refusal
from deployments.engine.advance import deployment_advance
from deployments.models import Deployment, Router, Subnet, SubnetClient
from deployments.networks.client_services import PER_PERSON_MAX, disconnect_stale_clients
from deployments.networks.rules.clients import (
    CLIENT,
    NETWORK,
    NO_KEY,
    generate_wireguard_keys,
    parse_wireguard_key,
)
from deployments.networks.rules.parties import Outage, PlannerState
from deployments.networks.rules.wire import Endpoint, Holding, Link, NetworkPlan, Report, Way
from deployments.networks.services import record_router_report
from dmsweb.accounts.services import set_user_active
from dmsweb.accounts.token.services import create_api_token
from dmsweb.cli.common.session import Session
from dmsweb.cli.networks.connect import connect
from dmsweb.cli.networks.subnet import subnet
from node.actors.invocation import invoke
from node.models import Node
from tests.support.deployments import factories
from tests.support.deployments.updates import make_service, make_service_ensemble, run_until_settled
from tests.support.random_words import strip_random_words
from tests.support.require import require

pytestmark = [pytest.mark.ci, pytest.mark.django_db]
ROUTER_KEY = generate_wireguard_keys()[1]


class Scene:
    """Bob's running deployment `shop`, which charlie may use."""

    def __init__(self, people: Any) -> None:
        self.people = people
        Node.objects.update(router_engine="engine")
        given = make_service_ensemble(web=make_service()) | {"metadata": {"name": "shop"}}
        self.row = factories.submit_ensemble(people.node, people.identity("bob"), given)
        run_until_settled(self.row)
        self.share("use")

    def ask(self, who: str, path: str, **payload: Any) -> dict[str, Any]:
        asked = {"ID": self.row.pk} | payload
        return invoke(identity=self.people.identity(who), path=path, payload=asked, source="rest").wire()

    def share(self, level: str | None) -> None:
        self.ask("bob", "/dms/node/deployment/share", With="charlie", Level=level)

    def connect(self, who: str = "charlie", **more: Any) -> dict[str, Any]:
        return self.ask(who, f"{CLIENT}/new", **{"PublicKey": generate_wireguard_keys()[1]} | more)

    def route(self, **more: Any) -> None:
        """Let the engine and the played router take turns."""
        for _ in range(3):
            deployment_advance(self.row.pk)
            for router in Router.objects.all():
                report = Report(
                    member=router.node.peer_id,
                    generation=router.parsed_plan.generation,
                    holdings=tuple(Holding(segment=one) for one in router.parsed_plan.segments),
                    public_key=ROUTER_KEY,
                    endpoints=(Endpoint(host="203.0.113.1", port=40_000),),
                )
                record_router_report(self.row.pk, router.node_id, report.model_copy(update=more))

    def admitted(self) -> set[str | None]:
        """Return the keys of the computers that the routers let in."""
        self.route()
        return {one.public_key for row in Router.objects.all() for one in row.parsed_plan.members if one.via}

    def listed(self, who: str = "charlie") -> list[dict[str, Any]]:
        return list(self.ask(who, f"{CLIENT}/list")["Clients"])


@pytest.fixture
def scene(people: Any) -> Scene:
    return Scene(people)


@pytest.fixture
def command(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Let commands call the behaviors as charlie, with the router's turn after each. Return what they have sent."""
    sent: list[str] = []

    def call(session: Session, path: str, payload: dict[str, Any]) -> dict[str, Any]:
        sent.append(str(payload))
        answer = scene.ask("charlie", path, **payload)
        scene.route()
        return answer

    monkeypatch.setattr(Session, "call", call)
    monkeypatch.setattr(Session, "deployment", lambda session, key: {"id": scene.row.pk})
    return sent


def test_a_computer_gets_its_configuration_when_the_router_has_reported(scene: Scene) -> None:
    assert not Router.objects.exists()
    assert scene.connect()["Configuration"] == ""
    scene.route()
    (entry,) = scene.listed()
    lines = entry["Configuration"].splitlines()
    assert {NO_KEY, f"PublicKey = {ROUTER_KEY}", "Endpoint = 203.0.113.1:40000"} <= {*lines}
    assert f"AllowedIPs = {Subnet.objects.get().parsed_plan.segments[0].subnet}" in lines
    assert not entry["Connected"]
    scene.route(links=(Link(to=f"client:{entry['ID']}", way=Way.DIRECT),))
    assert scene.listed()[0]["Connected"]


def test_client_configuration_is_stable_while_other_computers_join_and_leave(scene: Scene) -> None:
    first = scene.connect("bob")
    scene.connect()
    scene.route()
    before = scene.listed()
    scene.ask("bob", f"{CLIENT}/end", Client=first["ID"])
    scene.connect("bob")
    scene.route()
    assert scene.listed() == before
    assert len({one["Tunnel"]["Addresses"][0] for one in scene.listed("bob")}) == 2


ENDS = {
    "its person disconnects it": lambda scene: scene.ask("charlie", f"{CLIENT}/end", Client="laptop"),
    "the owner disconnects it": lambda scene: scene.ask("bob", f"{CLIENT}/end", Client="laptop"),
    "its time is over": lambda scene: SubnetClient.objects.update(expires_at=timezone.now()),
    "the account is disabled": lambda scene: set_user_active(scene.people.charlie, active=False),
    "the share is lowered": lambda scene: scene.share("see"),
    "the share ends": lambda scene: scene.share(None),
    "the role loses the capability": lambda scene: [
        invoke(identity=scene.people.identity("alice"), path=path, payload=payload, source="rest")
        for path, payload in (
            ("/dms/role/set", {"Name": "idle", "Capabilities": ["/dms/node/deployment/info"]}),
            ("/dms/user/role", {"Name": "charlie", "Role": "idle"}),
        )
    ],
    "the deployment ends": lambda scene: (
        scene.ask("bob", "/dms/node/deployment/shutdown"),
        run_until_settled(scene.row),
    ),
    "the deployment ends and starts again at once": lambda scene: [
        (scene.ask("bob", f"/dms/node/deployment/{verb}"), run_until_settled(scene.row))
        for verb in ("shutdown", "start")
    ],
}


@pytest.mark.parametrize("how", ENDS)
def test_computer_is_disconnected_when_its_user_loses_access(scene: Scene, how: str) -> None:
    key = scene.connect(Name="laptop")["PublicKey"]
    disconnect_stale_clients(timezone.now())
    assert scene.admitted() == {key}
    ENDS[how](scene)
    disconnect_stale_clients(timezone.now())
    assert scene.admitted() == set()
    assert not SubnetClient.objects.exists()
    assert key not in str(list(Subnet.objects.values()))
    assert scene.row.events.filter(text__startswith="the computer laptop of charlie is disconnected").exists()


def test_people_who_only_use_a_deployment_see_and_end_only_their_own_computers(scene: Scene) -> None:
    owners = scene.connect("bob", Name="laptop")
    scene.connect(Name="laptop")
    assert [len(scene.listed(who)) for who in ("charlie", "bob")] == [1, 2]
    with pytest.raises(Refusal, match="no computer of this id or name"):
        scene.ask("charlie", f"{CLIENT}/end", Client=owners["ID"])
    with pytest.raises(Refusal, match="2 computers have this name"):
        scene.ask("bob", f"{CLIENT}/end", Client="laptop")


def test_a_key_of_a_router_or_of_another_computer_is_refused(scene: Scene) -> None:
    taken = scene.connect("bob")["PublicKey"]
    scene.route()
    for key in (taken, ROUTER_KEY):
        with pytest.raises(Refusal, match="in the network of shop already"):
            scene.connect(PublicKey=key)


def test_connected_computers_are_limited_per_user(scene: Scene) -> None:
    for _ in range(PER_PERSON_MAX):
        scene.connect()
    with pytest.raises(Refusal, match="you have 8 computers"):
        scene.connect()
    assert scene.connect("bob")["CreatedBy"] == "bob"


def test_a_computer_is_refused_where_no_router_can_run(scene: Scene) -> None:
    Node.objects.update(router_engine="")
    with pytest.raises(Refusal, match="cannot run a router"):
        scene.connect()
    Deployment.objects.update(status="Completed")
    with pytest.raises(Refusal, match="does not run"):
        scene.connect()


def test_a_computer_does_not_outlast_the_api_token_that_connects_it(scene: Scene, client: Any) -> None:
    headers = {"authorization": f"Bearer {create_api_token(scene.people.bob, days=1)}"}

    def new(**more: Any) -> Any:
        asked = {"ID": "shop", "PublicKey": generate_wireguard_keys()[1]} | more
        return client.post(f"/api/v1{CLIENT}/new", asked, content_type="application/json", headers=headers)

    assert (new(ForS=2 * 86_400).status_code, new().status_code) == (403, 200)
    disconnect_stale_clients(timezone.now() + timedelta(days=1))
    assert scene.listed("bob") == []


def test_wireguard_key_is_normalized_or_refused() -> None:
    chance = random.Random(37)
    for _ in range(500):
        key = base64.b64encode(chance.randbytes(32)).decode()
        assert parse_wireguard_key(f" {key}\n") == key
        at = chance.randrange(len(key))
        with pytest.raises(Refusal, match="no public key"):
            parse_wireguard_key(
                key[:at] + chance.choice(["", "é", "\x00", "-", "AA", "\nPostUp = x"]) + key[at + 1 :]
            )
    with pytest.raises(Refusal, match="no public key"):
        parse_wireguard_key(base64.b64encode(bytes(32)).decode())


def test_the_command_writes_a_private_file_and_sends_only_the_public_key(
    scene: Scene, command: list[str], tmp_path: Path
) -> None:
    file = tmp_path / "shop.conf"
    connect.main(["shop", "-f", str(file), "--host", "lab.example", "--no-dns"], standalone_mode=False)
    text = file.read_text()
    private = text.split("PrivateKey = ")[1].split()[0]
    public = subprocess.run(
        [require("wg"), "pubkey"], input=private, text=True, capture_output=True, check=True
    )
    assert scene.admitted() == {public.stdout.strip()}
    assert private not in str(command) and file.stat().st_mode & 0o077 == 0
    assert "Endpoint = lab.example:40000" in text and "DNS" not in strip_random_words(text)


def test_a_command_that_fails_leaves_no_computer_and_no_file(
    scene: Scene, command: list[str], tmp_path: Path
) -> None:
    file = tmp_path / "shop.conf"
    with pytest.raises(Refusal, match="has not started"):
        connect.main(["shop", "-f", str(file), "--timeout", "0"], standalone_mode=False)
    assert (scene.listed(), file.exists()) == ([], False)
    file.write_text("mine")
    with pytest.raises(Refusal, match="cannot be created"):
        connect.main(["shop", "-f", str(file)], standalone_mode=False)
    assert (scene.listed(), file.read_text()) == ([], "mine")
    for wrong in (["-f", "a name that is too long.conf"], ["--host", "a\nPostUp = x"]):
        with pytest.raises(click.UsageError):
            connect.main(["shop", *wrong], standalone_mode=False)


def three_machines(scene: Scene) -> None:
    """Store a network in which `a` reaches `b` through `c`, and `d` has lost `a`."""
    members = [
        {"id": key, "shares": [{"ranges": [f"10.216.2.{16 * at}/28"], "router": f"10.216.2.{16 * at + 1}"}]}
        for at, key in enumerate("abcd")
    ]
    plan = NetworkPlan.model_validate(
        {
            "generation": 1,
            "segments": [{"subnet": "10.216.0.0/22"}],
            "members": members,
            "names": [{"name": "db", "address": "10.216.2.18"}],
            "relays": [{"left": "a", "right": "b", "by": "c"}],
        }
    )
    ways = {"b": Way.RELAYED, "c": Way.DIRECT, "d": Way.DIRECT}
    report = Report(
        member="a", links=tuple(Link(to=to, way=way, round_trip_ms=2.5) for to, way in ways.items())
    )
    memory = PlannerState(outages=(Outage(left="a", right="d", since=timezone.now()),))
    Subnet.objects.create(
        deployment=scene.row,
        plan=plan.model_dump(mode="json"),
        reports={"a": report.model_dump(mode="json")},
        memory=memory.model_dump(mode="json"),
        troubles={"e": "<e> runs an earlier release"},
    )


def test_api_reports_link_type_round_trip_time_and_outage_start(scene: Scene) -> None:
    three_machines(scene)
    network = scene.ask("charlie", NETWORK)
    assert [
        (one["Way"], one["Relay"], one.get("RoundTripMs"), bool(one["Since"])) for one in network["Links"][:4]
    ] == [
        ("relayed", "c", 2.5, False),
        ("direct", "", 2.5, False),
        ("none", "", None, True),
        ("connecting", "", None, False),
    ]
    assert {"Name": "db", "Network": "default", "Address": "10.216.2.18", "Machine": "b"} in network["Names"]


def test_page_and_command_show_link_type_and_round_trip_time(
    scene: Scene, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    three_machines(scene)
    scene.share("see")
    page = scene.people.client("charlie").get(f"/deployments/{scene.row.pk}/network/").text
    assert all(text in page for text in ("Relayed", "No way", "2.5 ms", "&lt;e&gt; runs an earlier release"))
    assert "Connect a computer" not in page
    monkeypatch.setattr(Session, "call", lambda session, path, payload: scene.ask("charlie", path))
    subnet.main(["shop"], standalone_mode=False)
    said = capsys.readouterr().out
    assert all(text in said for text in ("relayed by c", "none since", "2.5 ms", "10.216.2.18"))
