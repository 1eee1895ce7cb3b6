"""No route and no behavior gives the values of an ensemble to somebody who may only watch."""

import json
from dataclasses import replace
from typing import Any

import pytest
from django.test import Client
from django.urls import reverse
from django.utils import timezone

from capabilities.services import record_audit_entry
from deployments.models import Allocation, Deployment, ExecSession, Version
from deployments.worker_interfaces import WORKER_INTERFACES
from dmsweb.accounts.roles import assign_role
from dmsweb.accounts.token.services import create_api_token
from node.actors.invocation import invoke
from tests.support.deployments import factories
from tests.support.web.share_matrix import TEAM, Probe, ShareScene
from tests.unit.dmsweb.share_probes import build_behavior_probes, build_route_probes

pytestmark = [pytest.mark.ci, pytest.mark.sqlite, pytest.mark.django_db(databases="__all__")]
VALUE = "made-up-password"
EXECUTION = {
    "type": "docker",
    "image": "alpine",
    "cmd": ["serve", f"--password={VALUE}"],
    "environment": [f"DSN={VALUE}"],
    "labels": {"auth": VALUE},
    "files": [{"path": "/run/secrets/db", "content": VALUE}],
    "registry_login": {"username": "bob", "password": VALUE},
    "pre_stop": [{"cmd": ["flush", VALUE], "environment": [f"DSN={VALUE}"]}],
}
ENSEMBLE = factories.make_ensemble(
    {
        "hello": factories.make_allocation(
            executor="docker",
            execution=EXECUTION,
            healthcheck={"type": "command", "exec": ["check", VALUE]},
            keys=[{"type": "ssh", "file": f"ssh-ed25519 {VALUE}"}],
        )
    }
)
READING = [f"/dms/node/deployment/{verb}" for verb in ("list", "info", "status", "manifest")]


@pytest.fixture
def things(people: Any, monkeypatch: pytest.MonkeyPatch) -> ShareScene:
    """The scene of the share matrix with values in its ensemble, and an array of the team with values."""
    for name in ("probe", "logs", "terminals"):
        monkeypatch.setattr(WORKER_INTERFACES, name, None, raising=False)
    things = ShareScene(people)
    source = f"# {VALUE}\n{json.dumps(ENSEMBLE)}"
    document = factories.submit_ensemble(people.node, people.identity("alice"), ENSEMBLE).ensemble
    Version.objects.filter(deployment=things.deployment).update(source=source, ensemble=document)
    Allocation.objects.filter(deployment=things.deployment).update(
        spec=document["V1"]["allocations"]["hello"]
    )
    Deployment.objects.update(only_tasks=True)
    ExecSession.objects.create(
        allocation=things.deployment.allocations.get(),
        owner=people.identity("bob"),
        command=["mysql", f"-p{VALUE}"],
        expires_at=timezone.now(),
    )
    request = {"Ensemble": source, "Name": "sweep", "Grid": [f"KEY={VALUE}"], "Team": TEAM}
    array = invoke(
        identity=people.identity("bob"), path="/dms/node/deployment/array/new", payload=request, source="rest"
    )
    things.scene = replace(things.scene, array=array.wire()["Array"]["ID"])
    things.scene.keys["arrays"] = things.scene.array
    return things


def list_revealing_requests(things: ShareScene, who: str, *, pages: bool = True) -> set[str]:
    array, key = things.scene.array, things.deployment.pk
    probes = [
        *build_behavior_probes(things).values(),
        *(probe for probe in build_route_probes(things).values() if probe.method == "GET"),
        Probe("POST", "/api/v1/dms/node/deployment/info/array", {"ID": array}, names=True, json=True),
        Probe("GET", reverse("array", args=[array]), {}, names=True),
        Probe("GET", "/api/v1/exec-sessions/", {}, names=True),
        Probe("GET", "/deployments/new/", {"again": key}, names=True),
        Probe("GET", f"/admin/deployments/version/{things.deployment.version_id}/change/", {}, names=True),
    ]
    answers = ((probe, things.answer(who, probe)[0]) for probe in probes if pages or "/api/" in probe.path)
    return {
        probe.path for probe, answer in answers if not answer.streaming and VALUE.encode() in answer.content
    }


@pytest.mark.release
def test_requests_find_the_values_for_their_owner(things: ShareScene) -> None:
    array, key = things.scene.array, things.deployment.pk
    assert list_revealing_requests(things, "bob") >= {
        f"/api/v1/deployments/{key}/",
        f"/api/v1/versions/{things.deployment.version_id}/",
        f"/api/v1/arrays/{array}/tasks/",
        "/api/v1/exec-sessions/",
        reverse("array", args=[array]),
        f"/deployments/{key}/settings/",
        "/deployments/new/",
    }


@pytest.mark.parametrize(
    "watcher", ["share", *(pytest.param(name, marks=pytest.mark.release) for name in ("role", "token"))]
)
def test_no_request_gives_a_value_to_a_watcher(things: ShareScene, people: Any, watcher: str) -> None:
    things.ask("alice", "/dms/team/member", Team=TEAM, User="charlie", Role="viewer")
    if watcher == "share":
        things.relate("see")
    elif watcher == "role":
        things.ask("alice", "/dms/role/set", Name="watcher", Capabilities=["/dms/site/deployments", *READING])
        assign_role(people.charlie, "watcher")
    else:
        token = create_api_token(people.bob, capabilities=READING)
        things.clients["charlie"] = (Client(), Client(headers={"authorization": f"Bearer {token}"}))
    shown = things.clients["charlie"][1].get(f"/api/v1/deployments/{things.deployment.pk}/").json()
    execution = shown["ensemble"]["V1"]["allocations"]["hello"]["execution"]["params"]
    assert (execution["image"], execution["environment"]) == ("alpine", ["DSN=***"])
    assert "DSN=***" in shown["source"]
    assert list_revealing_requests(things, "charlie", pages=watcher != "token") == set()


@pytest.mark.parametrize(
    ("more", "command"), [([], ["mysql"]), (["/dms/node/allocation/exec"], ["mysql", f"-p{VALUE}"])]
)
def test_token_reads_its_owners_exec_arguments_only_if_it_may_exec(things, people, more, command) -> None:
    token = create_api_token(people.bob, capabilities=[*READING, *more])
    answer = Client(headers={"authorization": f"Bearer {token}"}).get("/api/v1/exec-sessions/")
    assert command in [session["command"] for session in answer.json()["items"]]


@pytest.mark.parametrize("command", [["mysql", f"-p{VALUE}"], f"mysql -p{VALUE}"])
@pytest.mark.parametrize("may_exec", [False, True])
def test_token_reads_audited_arguments_only_if_it_may_exec(people, command, may_exec) -> None:
    path, actor = "/dms/node/allocation/exec", people.identity("bob").did
    request = {"EnsembleID": "shop", "Command": command}
    record_audit_entry(actor=actor, path=path, outcome="allowed", source="rest", request=request)
    token = create_api_token(people.bob, capabilities=["/dms/me", *[path] * may_exec])
    client = Client(headers={"authorization": f"Bearer {token}"})
    answer = client.get("/api/v1/audit/")
    assert "mysql" in answer.text
    assert (VALUE in answer.text) == may_exec
    guess = command if isinstance(command, str) else command[1]
    assert ("mysql" in client.get("/api/v1/audit/", {"about": guess}).text) == may_exec
    assert "mysql" in client.get("/api/v1/audit/", {"about": "shop"}).text


def test_somebody_with_a_terminal_reads_the_values(things: ShareScene) -> None:
    things.relate("use")
    assert VALUE in things.clients["charlie"][1].get(f"/api/v1/deployments/{things.deployment.pk}/").text
