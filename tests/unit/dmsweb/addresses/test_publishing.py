"""A publication belongs to one deployment, ends with its reason, and shows wherever the deployment does."""

import json
from datetime import timedelta
from importlib import import_module

import pytest
from django.apps import apps
from django.utils import timezone

from deployments.addresses.publishing import allows_anonymous_visit
from deployments.addresses.visits import find_address_allocation
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Deployment, Hook, ServiceToken, Sharing, WebAddress
from deployments.removal.services import prune_old_deployments
from dmsweb.accounts.roles import assign_role
from node.actors.invocation import invoke
from tests.support.deployments.factories import make_allocation, make_ensemble
from tests.support.deployments.updates import run_until_settled

pytestmark = pytest.mark.ci

SOURCE = json.dumps(make_ensemble({"web": make_allocation("service")}, metadata={"name": "notebook"}))
WORDS = "everybody can open port 80 of web without a login"


def ask(people, verb, who="bob", **payload):
    path = f"/dms/node/deployment/{verb}"
    return invoke(identity=people.identity(who), path=path, payload=payload, source="rest").wire()


def deploy(people, **more):
    answer = ask(people, "new", Ensemble=SOURCE, **more)
    deployment_advance(answer["EnsembleID"])
    return answer


def publish(people, key, who="bob", **more):
    return ask(people, "publish", who, EnsembleID=key, Port=80, **({"Access": "everybody"} | more))


def end(key):
    Allocation.objects.filter(deployment=key).update(status="stopped")
    Deployment.objects.filter(pk=key).update(status="Completed", completed_at=timezone.now())


def replace_deployment(people, key):
    answer = deploy(people, Replace=True)
    run_until_settled(Deployment.objects.get(pk=answer["EnsembleID"]))
    end(key)
    run_until_settled(Deployment.objects.get(pk=answer["EnsembleID"]))
    return answer


def open_for_strangers():
    """Return the ids of the deployments that somebody reaches without a login."""
    found = [(address, find_address_allocation(address)) for address in WebAddress.objects.all()]
    return [
        there.deployment_id
        for address, there in found
        if there and allows_anonymous_visit(address, there.deployment_id, "", timezone.now())
    ]


@pytest.fixture
def first(people):
    key = deploy(people)["EnsembleID"]
    publish(people, key)
    assert open_for_strangers() == [key]
    return key


@pytest.mark.parametrize("how", ["delete", "prune", "retention"])
def test_deleting_a_deployment_removes_its_publication_and_domain(people, first, how):
    publish(people, first, "alice", Domain="notebook.example.org")
    end(first)
    if how == "retention":
        prune_old_deployments(timezone.now() + timedelta(days=1_000))
    else:
        ask(people, how, **({"ID": first} if how == "delete" else {"All": True}))
    assert "Public" not in deploy(people, Replace=True)
    assert open_for_strangers() == []
    assert list(WebAddress.objects.values_list("name", "access", "domain")) == [("notebook", "login", None)]


def test_replacement_stays_public_after_its_predecessor_is_deleted(people, first):
    second = replace_deployment(people, first)
    assert [one["words"] for one in second["Public"]] == [WORDS]
    ask(people, "delete", ID=first)
    assert open_for_strangers() == [second["EnsembleID"]]


@pytest.mark.parametrize("replace", [False, True])
def test_new_deployment_inherits_nothing_from_an_ended_one_of_its_name(people, first, replace):
    publish(people, first, "alice", Domain="notebook.example.org")
    ask(people, "share", ID=first, With="charlie", Level="see")
    ask(people, "update/hook/new", ID=first)
    ask(people, "open/token/new", EnsembleID=first, Port=80)
    end(first)
    second = deploy(people, Replace=replace)
    assert "Public" not in second
    assert open_for_strangers() == []
    assert WebAddress.objects.get().domain is None
    assert Deployment.objects.get(pk=second["EnsembleID"]).events.filter(code="domain_not_inherited").exists()
    assert [model.objects.get().deployment_id for model in (Sharing, Hook, ServiceToken)] == [first] * 3


def test_replacement_and_second_copy_leave_the_domain(people, first):
    publish(people, first, "alice", Domain="notebook.example.org")
    deploy(people)
    deploy(people, Replace=True)
    assert WebAddress.objects.get().domain == "notebook.example.org"


@pytest.mark.parametrize("was_public", [True, False])
def test_replaced_deployment_that_starts_again_is_public_only_if_it_was(people, was_public):
    first = deploy(people)["EnsembleID"]
    if was_public:
        publish(people, first)
    second = replace_deployment(people, first)["EnsembleID"]
    publish(people, second)
    end(second)
    ask(people, "start", ID=first)
    assert WebAddress.objects.get().deployment_id == (first if was_public else second)


def test_second_deployment_of_a_name_is_private_and_gets_another_address(people, first):
    second = deploy(people)["EnsembleID"]
    assert open_for_strangers() == [first]
    assert publish(people, second)["WebName"] != "notebook"
    end(first)
    ask(people, "delete", ID=first)
    publish(people, second, Access="login")
    assert open_for_strangers() == []


@pytest.mark.parametrize("how", ["share lowered", "share ended", "role lost"])
def test_publication_ends_when_its_publisher_loses_the_right(people, how):
    key = deploy(people)["EnsembleID"]
    ask(people, "share", ID=key, With="charlie", Level="manage")
    publish(people, key, "charlie")
    assert open_for_strangers() == [key]
    if how == "role lost":
        assign_role(people.charlie, "viewer")
    else:
        ask(people, "share", ID=key, With="charlie", **({"Level": "use"} if how == "share lowered" else {}))
    assert open_for_strangers() == []
    assert "Public" not in replace_deployment(people, key)


def test_lists_and_the_page_show_which_deployments_are_public(people, first):
    private = people.deploy("bob").pk
    client = people.client("bob")
    listed = {row["id"]: row["public"] for row in client.get("/api/v1/deployments/").json()["items"]}
    assert ([one["words"] for one in listed[first]], listed[private]) == ([WORDS], [])
    assert client.get(f"/api/v1/deployments/{first}/").json()["public"] == listed[first]
    assert ask(people, "status", ID=first)["Public"] == listed[first]
    assert ask(people, "list")["Public"] == [first]
    for path in ("/deployments/", f"/deployments/{first}/"):
        page = client.get(path).content.decode().replace("of here.web", "of web")
        assert page.count(">public</span>") == 1
        assert "Everybody can open port 80 of web without a login" in page


def test_an_expired_link_is_not_public(people, first):
    publish(people, first, Access="link")
    assert "anybody with the link" in ask(people, "status", ID=first)["Public"][0]["words"]
    WebAddress.objects.update(link_ends_at=timezone.now())
    assert "Public" not in ask(people, "status", ID=first)


def test_an_upgrade_keeps_publications_whose_deployment_exists(people, first):
    WebAddress.objects.update(deployment=None, published_by=None)
    gone = {"deployment_name": "gone", "allocation": "here.web", "port": 80, "access": "everybody"}
    WebAddress.objects.create(name="gone", owner=people.identity("bob"), **gone)
    import_module("deployments.migrations.0039_present_publications").find_deployments(apps, None)
    assert open_for_strangers() == [first]
    assert WebAddress.objects.get(name="gone").access == "login"


@pytest.mark.parametrize("publisher", ["charlie", "alice"])
def test_publication_transfers_only_if_its_publisher_has_rights_to_the_successor(people, publisher):
    key = deploy(people)["EnsembleID"]
    ask(people, "share", ID=key, With="charlie", Level="manage")
    publish(people, key, publisher)
    second = replace_deployment(people, key)["EnsembleID"]
    # The administrator may publish the next version, too. Nobody has shared it with charlie.
    assert open_for_strangers() == ([second] if publisher == "alice" else [])
    assert WebAddress.objects.get().published_by == people.identity(publisher)
