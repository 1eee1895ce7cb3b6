"""Secrets and files, and all work from a page, reach only the owners whom that person has accepted."""

from importlib import import_module
from types import SimpleNamespace
from typing import Any

import pytest
from django.apps import apps
from django.db import connection
from django.utils import timezone

from capabilities.models import Organisation, Role, Team, TeamMembership
from capabilities.rules.refusal import Refusal
from capabilities.services import ensure_peer_identity
from deployments.bids.services import rounds
from deployments.consent.selectors import (
    list_sites_awaiting_consent,
    list_unaccepted_bidders,
    resolve_allowed_sites,
    resolve_deployment_sites,
)
from deployments.engine.advance import deployment_advance
from deployments.ensemble.secrets import has_private_data
from deployments.models import (
    AcceptedSite,
    Allocation,
    AllocationSecrets,
    Bid,
    BidRequest,
    Deployment,
    OwnMachinesRule,
    Part,
)
from deployments.queue.services import queue
from deployments.rules import states
from deployments.rules.consent import OWN_ONLY_MESSAGE, Machines
from deployments.rules.paths import build_ensemble_path
from deployments.secrets.behaviors import AllocationSecretsRequest, ensemble_secrets
from deployments.secrets.rules.registries import format_login_secret_name
from deployments.secrets.services import try_unseal_secret_values
from dmsweb.setup.upgraded import SIGNS
from node.actors.invocation import invoke
from node.actors.registry import Call
from node.models import Peer, Volume
from tests.support.deployments import factories
from tests.support.deployments.fake_provider import (
    FakeProvider,
    again,
    collect_bids,
    deliver_report,
    offer_capacity,
    step_parts,
)
from tests.support.node.messaging import LocalSite
from workers.remote.bids import request_bids_from_site

pytestmark = [pytest.mark.ci, pytest.mark.django_db(transaction=True, databases=["default", "nonces"])]


@pytest.fixture(autouse=True)
def priced(there: FakeProvider) -> None:
    there.price = "0.30"


def tree(cores: float = 0.5, **node: Any) -> dict[str, Any]:
    resources = {"cpu": {"cores": cores}, "ram": {"size": "256MiB"}, "disk": {"size": "1GiB"}}
    allocations = {"one": factories.make_allocation("service", resources=resources)}
    return {"allocations": allocations, "nodes": {"n": {"allocations": ["one"], **node}}}


def ask(here: LocalSite, path: str, source: str = "web", **payload: Any) -> dict[str, Any]:
    return invoke(
        identity=here.root, path=f"/dms/node/deployment/{path}", payload=payload, source=source
    ).wire()


def placed(key: str) -> Deployment:
    """Let a deployment ask for bids, and every site do what it is asked."""
    deployment = Deployment.objects.get(pk=key)
    deployment_advance(key)
    if BidRequest.objects.filter(deployment=deployment, closed_at=None).exists():
        collect_bids(deployment)
    step_parts(deployment)
    return again(deployment)


def running_here(here: LocalSite, source: str = "web", **node: Any) -> Deployment:
    offer_capacity(here)
    deployment = placed(ask(here, "new", source, Ensemble=tree(**node))["EnsembleID"])
    factories.started(deployment.allocations.get(node=here.node))
    deployment_advance(deployment.pk)
    assert again(deployment).status == states.RUNNING
    return deployment


def question(there: FakeProvider) -> list[dict[str, Any]]:
    name = Peer.objects.get().name
    return [{"site": there.other.did, "name": name, "machines": [name], "price": "0.30 EUR an hour"}]


def test_dashboard_asks_for_consent_once_when_only_another_owners_machine_fits(
    here: LocalSite, there: FakeProvider
) -> None:
    assert ask(here, "plan", Ensemble=tree())["consent"] == question(there)
    with pytest.raises(Refusal, match="can read its files and secrets") as refused:
        ask(here, "new", Ensemble=tree())
    assert refused.value.members == {"consent": question(there)}
    assert not Deployment.objects.exists()
    ask(here, "consent/accept", Site=Peer.objects.get().name)
    assert "consent" not in ask(here, "plan", Ensemble=tree())
    assert placed(ask(here, "new", Ensemble=tree())["EnsembleID"]).status == states.RUNNING


def test_program_needs_no_consent_for_work_without_private_data(here: LocalSite, there: FakeProvider) -> None:
    deployment = placed(ask(here, "new", "rest", Ensemble=tree())["EnsembleID"])
    assert deployment.allocations.get().node.site == there.other.did


def test_unaccepted_site_does_not_win_despite_a_lower_price(here: LocalSite, there: FakeProvider) -> None:
    there.price = "0"
    type(here.node).objects.update(price={"amount": "9", "currency": "EUR"})
    assert running_here(here).allocations.get().node == here.node
    assert "commit" not in there.told


def test_queued_work_waits_until_its_owner_accepts_the_site(here: LocalSite, there: FakeProvider) -> None:
    deployment = factories.submit_ensemble(
        here.node, here.root, tree(), queue=True, machines=Machines.ACCEPTED
    )
    assert placed(deployment.pk).queued_at is not None
    assert "has not accepted that site" in again(deployment).reason
    assert list_sites_awaiting_consent(deployment) == list_unaccepted_bidders(here.root) == question(there)
    assert "commit" not in there.told
    ask(here, "consent/accept", Site=there.other.did)
    assert placed(deployment.pk).status == states.RUNNING
    assert list_sites_awaiting_consent(again(deployment)) == list_unaccepted_bidders(here.root) == []


def test_accepting_a_site_triggers_one_rebid_and_keeps_existing_bids(
    here: LocalSite, there: FakeProvider
) -> None:
    deployment = factories.submit_ensemble(
        here.node, here.root, tree(), queue=True, machines=Machines.ACCEPTED
    )
    first = placed(deployment.pk).bid_requests.get()
    bids = set(first.bids.all())
    assert bids and queue.list_due_for_rebid(first.created_at) == []
    assert placed(deployment.pk).attempt == first.round
    third = Peer.objects.create(did=factories.make_owner().did, name="third", via="hello")
    ask(here, "consent/accept", Site="third")
    third.delete()
    assert set(Bid.objects.all()) == bids
    assert list_sites_awaiting_consent(again(deployment)) == question(there)
    # The sweep finds it, too, in case the call to the orchestrator is lost.
    assert queue.list_due_for_rebid(first.created_at) == [deployment.pk]
    assert [placed(deployment.pk).attempt for _ in range(2)] == [first.round + 1] * 2


def test_bid_is_not_committed_after_consent_is_withdrawn(here: LocalSite, there: FakeProvider) -> None:
    ask(here, "consent/accept", Site=there.other.did)
    key = ask(here, "new", Ensemble=tree())["EnsembleID"]
    deployment_advance(key)
    request = rounds.start_round_window(BidRequest.objects.get().pk, Deployment.objects.get().deadline_at)
    assert request is not None
    request_bids_from_site(request, Peer.objects.get())
    assert request.bids.filter(verdict="offered").exists()
    rounds.close_round(request, request.created_at)
    ask(here, "consent/accept", Site=there.other.did, Accept=False)
    assert not placed(key).instances.exists()
    assert "commit" not in there.told


@pytest.mark.parametrize("whose", ["deployment", "person", "team"])
def test_own_machines_only_asks_no_other_site(here: LocalSite, there: FakeProvider, whose: str) -> None:
    Team.objects.create(organisation=Organisation.objects.create(name="lab"), name="x")
    ask(here, "consent/accept", Site=there.other.did)
    asked: dict[str, Any] = {"Ensemble": tree(), "Team": "lab/x"}
    if whose == "deployment":
        asked["Machines"] = "own"
    else:
        ask(here, "consent/own", Team="lab/x" if whose == "team" else "")
    assert not ask(here, "plan", "rest", **asked)["placeable"]
    deployment = placed(ask(here, "new", "rest", **asked)["EnsembleID"])
    assert deployment.status == states.FAILED
    assert "own_machines_only" in {one["check"] for one in deployment.reasons}
    assert there.told == []


def test_error_of_unresponsive_site_is_not_read_as_own_machines_only(
    here: LocalSite, there: FakeProvider
) -> None:
    deployment_advance(ask(here, "new", "rest", Ensemble=tree())["EnsembleID"])
    rounds.record_unanswered_site(BidRequest.objects.get(), there.other.did, OWN_ONLY_MESSAGE)
    checks = {one["check"] for one in rounds.list_round_reasons(BidRequest.objects.get())}
    assert checks & {"answer", "own_machines_only"} == {"answer"}


def test_team_secret_restricts_work_to_own_machines(here: LocalSite) -> None:
    team = Team.objects.create(organisation=Organisation.objects.create(name="lab"), name="x")
    TeamMembership.objects.create(
        team=team, identity=here.root, role=Role.objects.create(name="any", capabilities=["/"])
    )
    OwnMachinesRule.objects.create(team=team)
    ask(here, "secret/set", Name="key", Secret="value", Team="lab/x")
    execution = {"type": "docker", "image": "x:1", "environment": ["KEY=${secret:key}"]}
    secret = factories.make_ensemble(
        {"one": factories.make_allocation(executor="docker", execution=execution)}
    )
    using, plain = (factories.parse_or_refuse(one)[0] for one in (secret, tree()))
    assert "lab/x" in resolve_allowed_sites(here.root, Machines.ANY, None, using).own_only
    assert not resolve_allowed_sites(here.root, Machines.ANY, None, plain).own_only


def test_update_that_fits_only_on_another_site_needs_consent(here: LocalSite, there: FakeProvider) -> None:
    deployment = running_here(here)
    plan = ask(here, "update/plan", ID=deployment.pk, Ensemble=tree(8))
    assert (plan["Fits"], plan["Consent"]) == (False, question(there))
    ask(here, "update", EnsembleID=deployment.pk, Ensemble=tree(8))
    for _ in range(3):
        placed(deployment.pk)
    assert "has not accepted that site" in deployment.updates.get().reason
    assert "commit" not in there.told


def test_apply_stores_own_machines_without_a_new_version(here: LocalSite, there: FakeProvider) -> None:
    deployment = running_here(here)
    assert not ask(here, "update", "rest", EnsembleID=deployment.pk, Ensemble=tree(), Machines="own")[
        "Changed"
    ]
    assert again(deployment).machines == Machines.OWN
    assert "Consent" not in ask(here, "update/plan", ID=deployment.pk, Ensemble=tree(8))


@pytest.mark.parametrize("named", [True, False])
def test_move_to_another_site_needs_consent(here: LocalSite, there: FakeProvider, named: bool) -> None:
    deployment = running_here(here)
    with pytest.raises(Refusal) as refused:
        ask(here, "move", ID=deployment.pk, To=there.peer_id if named else "")
    assert refused.value.members == {"consent": question(there)}
    assert not deployment.updates.exists()


def test_standby_is_not_placed_on_an_unaccepted_site(here: LocalSite, there: FakeProvider) -> None:
    deployment = placed(running_here(here, redundancy=1).pk)
    assert deployment.bid_requests.exclude(standby="").exists()
    assert "commit" not in there.told
    assert list_sites_awaiting_consent(deployment) == question(there)


def test_restart_on_a_site_is_refused_after_consent_is_withdrawn(
    here: LocalSite, there: FakeProvider
) -> None:
    ask(here, "consent/accept", Site=there.other.did)
    deployment = placed(ask(here, "new", Ensemble=tree())["EnsembleID"])
    ask(here, "shutdown", ID=deployment.pk)
    deployment_advance(deployment.pk)
    there.status = "Completed"
    step_parts(deployment)
    deliver_report(there, deployment)
    assert deployment_advance(deployment.pk) == states.COMPLETED
    ask(here, "consent/accept", Site=there.other.did, Accept=False)
    with pytest.raises(Refusal) as refused:
        ask(here, "start", ID=deployment.pk)
    assert refused.value.members == {"consent": question(there)}
    ask(here, "consent/own")
    with pytest.raises(Refusal, match="only the machines of this site"):
        ask(here, "start", ID=deployment.pk)
    assert again(deployment).status == states.COMPLETED


def docker_tree(
    kind: str = "service", *, node: dict[str, str] | None = None, **execution: object
) -> dict[str, Any]:
    document = tree(**node or {})
    execution = {"type": "docker", "image": "registry.example/app:1", **execution}
    document["allocations"]["one"] |= {"type": kind, "executor": "docker", "execution": execution}
    return document


def private_tree(kind: str = "service", **node: str) -> dict[str, Any]:
    return docker_tree(kind, node=node, environment=["DB_PASSWORD=made-up"])


@pytest.mark.parametrize(
    ("execution", "is_private"),
    [
        ({"environment": ["EPOCHS=3", "API_KEY="]}, False),
        (
            {"files": [{"path": "/a", "url": "https://example.org/a", "checksum": f"sha256:{'0' * 64}"}]},
            False,
        ),
        ({"cmd": ["python", "bypass.py", "--epochs", "3"]}, False),
        ({"cmd": ["redis-server", "--requirepass", "word"]}, True),
        ({"cmd": ["sh", "-c", "PGPASSWORD=word psql"]}, True),
        ({"entrypoint": ["psql", "postgres://me:word@db/shop"]}, True),
        ({"environment": ["A=${secret:a}"]}, True),
        ({"environment": ["hf_token=1"]}, True),
        ({"environment": ["DB=postgres://me:word@db/shop"]}, True),
        ({"registry_login": {"username": "me", "password": "word"}}, True),
        ({"files": [{"path": "/a", "content": "mine"}]}, True),
        ({"files": [{"path": "/a", "bundle": "0" * 64}]}, True),
        ({"unnamed_volumes": ["/data"]}, True),
    ],
)
def test_secrets_logins_and_files_are_private_data(execution: dict[str, object], is_private: bool) -> None:
    assert has_private_data(factories.parse_or_refuse(docker_tree(**execution))[0]) == is_private


@pytest.mark.parametrize(
    ("path", "fields"),
    [("new", {}), ("array/new", {"Indices": "1-2"}), ("schedule/set", {"When": "0 3 * * *"})],
)
def test_program_is_refused_with_the_command_that_accepts_the_site(
    here: LocalSite, there: FakeProvider, path: str, fields: dict[str, str]
) -> None:
    with pytest.raises(Refusal) as refused:
        ask(here, path, "rest", Ensemble=private_tree("task"), Machines="any", **fields)
    assert refused.value.members == {"consent": question(there)}
    assert f"costs accept-site {there.other.did}" in refused.value.hint
    ask(here, "consent/accept", Site=there.other.did)
    assert ask(here, path, "rest", Ensemble=private_tree("task"), **fields)


def test_login_that_the_site_adds_needs_consent(here: LocalSite, there: FakeProvider) -> None:
    ask(here, "secret/set", Name=format_login_secret_name("registry.example"), Secret="me:made-up-word")
    with pytest.raises(Refusal, match="has not accepted"):
        ask(here, "new", "rest", Ensemble=docker_tree())


def test_private_work_waits_for_the_acceptance_of_its_own_owner(here: LocalSite, there: FakeProvider) -> None:
    AcceptedSite.objects.create(identity=factories.make_owner(), site=there.other.did)
    deployment = placed(factories.submit_ensemble(here.node, here.root, private_tree(), queue=True).pk)
    assert "has not accepted that site" in deployment.reason
    assert "commit" not in there.told
    assert len(list(SIGNS["unaccepted_sites"](timezone.now()))) == 1
    ask(here, "consent/accept", Site=there.other.did)
    assert not list(SIGNS["unaccepted_sites"](timezone.now()))
    assert placed(deployment.pk).allocations.get().node.site == there.other.did


@pytest.mark.parametrize("by", ["On", "peer", "site"])
def test_naming_a_site_accepts_it_for_that_work_only(here: LocalSite, there: FakeProvider, by: str) -> None:
    request = {
        "On": {"Ensemble": private_tree(), "On": Peer.objects.get().name},
        "peer": {"Ensemble": private_tree(peer=there.peer_id)},
        "site": {"Ensemble": private_tree() | {"site": there.other.did}},
    }[by]
    assert placed(ask(here, "new", "rest", **request)["EnsembleID"]).status == states.RUNNING
    with pytest.raises(Refusal, match="has not accepted"):
        ask(here, "new", "rest", Ensemble=private_tree(), Name="next")


def test_private_data_does_not_follow_work_to_an_unaccepted_site(
    here: LocalSite, there: FakeProvider
) -> None:
    deployment = placed(ask(here, "new", "rest", Ensemble=docker_tree())["EnsembleID"])
    there.told.clear()
    with pytest.raises(Refusal, match="has not accepted"):
        ask(here, "run", "rest", ID=deployment.pk, Service="one", Environment=["TOKEN=1"], Machines="any")
    ask(here, "update", "rest", EnsembleID=deployment.pk, Ensemble=private_tree())
    for _ in range(3):
        placed(deployment.pk)
    assert "has not accepted that site" in deployment.updates.get().reason
    assert "commit" not in there.told


@pytest.mark.parametrize("named", [True, False])
def test_volume_of_an_image_moves_only_to_an_accepted_site(
    here: LocalSite, there: FakeProvider, named: bool
) -> None:
    deployment = running_here(here, "rest")
    assert resolve_deployment_sites(deployment).allows(there.other.did)
    Volume.objects.create(
        node=here.node, owner=here.root, folder="own", name="data", deployment_key=deployment.pk
    )
    with pytest.raises(Refusal, match="has not accepted"):
        ask(here, "move", "rest", ID=deployment.pk, To=there.peer_id if named else "")


def test_site_that_is_no_longer_accepted_gets_no_new_secret_value(
    here: LocalSite, there: FakeProvider
) -> None:
    def set_password(value: str) -> None:
        ask(here, "secret/set", "rest", Name="db", Secret=value)

    def fetch_password() -> bytes:
        instance = Allocation.objects.get()
        path = f"{build_ensemble_path(instance.deployment_id)}/secrets"
        call = Call(
            ensure_peer_identity(there.other.did), here.node, timezone.now(), source="peer", path=path
        )
        ensemble_secrets(
            call, AllocationSecretsRequest(epoch=Part.objects.get().epoch, alloc_name=str(instance))
        )
        return try_unseal_secret_values(AllocationSecrets.objects.get().given)["db"].data

    set_password("first value")
    ask(here, "consent/accept", Site=there.other.did)
    placed(ask(here, "new", "rest", Ensemble=docker_tree(environment=["A=${secret:db}"]))["EnsembleID"])
    assert fetch_password() == b"first value"
    ask(here, "consent/accept", Site=there.other.did, Accept=False)
    set_password("second value")
    assert fetch_password() == b"first value"


def test_upgrade_accepts_the_sites_where_a_persons_work_has_run(here: LocalSite, there: FakeProvider) -> None:
    placed(ask(here, "new", "rest", Ensemble=tree())["EnsembleID"])
    Volume.objects.create(node=here.node, owner=factories.make_owner(), folder="own", name="data")
    Volume.objects.create(node=Allocation.objects.get().node, owner=None, folder="found", name="data")
    migration = import_module("deployments.migrations.0086_accept_used_sites")
    for _ in range(2):
        migration.accept_used_sites(apps, SimpleNamespace(connection=connection))
    assert list(AcceptedSite.objects.values_list("identity", "site")) == [(here.root.pk, there.other.did)]
