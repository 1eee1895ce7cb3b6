"""Giving and withdrawing allowances: for whom they count, who may, what is told; at the door and in the admin."""

import pytest
from django.urls import reverse
from django.utils import timezone

from capabilities.models import AuditEntry, Identity
from capabilities.rules.refusal import Refusal
from deployments.bids.rules.request import RequestedEnsemble
from deployments.engine.advance import deployment_advance
from deployments.models import Allocation, Bid, Deployment
from deployments.plans.plan import plan_placement
from deployments.remote.services.bids import respond_to_bid_request
from dmsweb.cli.common.session import Session
from dmsweb.cli.main import run
from node.models import Allowance, NodeEvent
from tests.support.deployments import factories
from tests.support.deployments.factories import parse_or_refuse
from tests.support.web.allowances import GIVE, LIST, WITHDRAW, ask, unmeasured
from workers.executors.base import Cause, ExecutorError
from workers.runner.request import build_work_order

__all__ = ["unmeasured"]

pytestmark = [pytest.mark.ci, pytest.mark.django_db]


def mounting(source="/srv/media", **volume):
    volumes = [{"type": "local", "src": source, "mountpoint": "/data", **volume}]
    return factories.make_ensemble({"one": factories.make_allocation(volumes=volumes)})


def lacks(people, name, tree):
    """Return the reason why the person's ensemble is refused at once, empty when it is not."""
    try:
        factories.submit_ensemble(people.node, people.identity(name), tree)
    except Refusal as refusal:
        assert refusal.code == "confinement"
        return refusal.reasons[0].hint
    return ""


def test_allowance_applies_by_default_only_to_the_user_who_gives_it(people):
    alice = people.identity("alice")
    command = "./dms machines allow host_paths /srv/media:ro --for"
    assert f"ask an administrator of {people.node.name} (alice) to run: {command} bob" in lacks(
        people, "bob", mounting(read_only=True)
    )
    answer = ask(alice, GIVE, Allowance="host_paths", Path="/srv/media:ro")
    assert [(item["Path"], item["For"]) for item in answer["Allowances"]] == [("/srv/media:ro", "alice")]
    assert not lacks(people, "alice", mounting(read_only=True))
    assert "/srv/media --for alice" in lacks(people, "alice", mounting())
    assert f"{command} bob" in lacks(people, "bob", mounting(read_only=True))
    ask(alice, GIVE, Allowance="host_paths", Path="/srv/media", For=["bob", "charlie"])
    assert not lacks(people, "bob", mounting())
    assert plan_placement(owner=people.identity("charlie"), node=people.node, ensemble=mounting()).placeable


def test_team_allowance_applies_only_to_team_members(people):
    alice, bob = people.identity("alice"), people.identity("bob")
    ask(alice, "/dms/organisation/new", Name="lab")
    ask(alice, "/dms/team/new", Name="lab/vision")
    ask(alice, "/dms/organisation/member", Organisation="lab", User="bob")
    ask(alice, GIVE, Allowance="host_paths", For=["lab/vision"])
    assert lacks(people, "bob", mounting())
    ask(alice, "/dms/team/member", Team="lab/vision", User="bob", Role="deployer")
    assert not lacks(people, "bob", mounting())
    assert [item["For"] for item in ask(bob, LIST)["Allowances"]] == ["lab/vision"]
    assert ask(people.identity("charlie"), LIST)["Allowances"] == []


def test_other_sites_get_only_the_allowances_for_everybody(people):
    site = Identity.objects.create(did="did:key:zOther", kind=Identity.Kind.PEER, name="other")
    ensemble, _ = parse_or_refuse(mounting())
    alice = people.identity("alice")
    for number, whom in enumerate((["alice"], ["everybody"]), 1):
        ask(alice, GIVE, Allowance="host_paths", Path="/srv/media", For=whom)
        respond_to_bid_request(
            site, RequestedEnsemble.from_ensemble(ensemble).document("ab" * 32, number), timezone.now()
        )
    refused, offered = Bid.objects.order_by("pk")
    assert "./dms machines allow host_paths --for everybody" in refused.reasons[0]["hint"]
    assert offered.verdict == Bid.Verdict.OFFERED
    with pytest.raises(Refusal) as asked:
        ask(alice, GIVE, Allowance="privileged", For=[site.did])
    assert asked.value.reasons[0].path == "For"


def test_withdrawn_allowance_is_refused_at_the_next_start(people):
    alice, bob = people.identity("alice"), people.identity("bob")
    ask(alice, GIVE, Allowance="host_paths", Path="/srv", For=["bob"])
    deployment = factories.submit_ensemble(people.node, bob, mounting("/srv"))
    deployment_advance(deployment.pk)
    row = Allocation.objects.get(deployment=deployment)
    assert [str(mount.source) for mount in build_work_order(row).mounts] == ["/srv"]
    ask(alice, WITHDRAW, Allowance="host_paths", Path="/srv", For=["bob"])
    with pytest.raises(ExecutorError) as refused:
        build_work_order(row)
    assert refused.value.cause is Cause.CONFINEMENT
    assert "(alice) to run: ./dms machines allow host_paths /srv --for bob" in refused.value.detail
    assert Deployment.objects.get(pk=deployment.pk).owner == bob


def test_giving_and_withdrawing_appear_in_the_audit_log_and_timeline(people):
    alice = people.identity("alice")
    for path in (GIVE, GIVE, WITHDRAW):
        ask(alice, path, Allowance="privileged", For=["bob"])
    given, _, withdrawn = AuditEntry.objects.filter(path__startswith="/dms/allowance/").order_by("pk")
    assert [(one.actor, one.outcome) for one in (given, withdrawn)] == [(alice.did, "allowed")] * 2
    assert given.changes[0]["called"] == "privileged for bob"
    assert withdrawn.changes[0]["after"] is None
    told = NodeEvent.objects.filter(kind="allowance").order_by("pk").values_list("text", flat=True)
    assert list(told) == ["allowance given: privileged for bob", "allowance withdrawn: privileged for bob"]
    with pytest.raises(Refusal) as twice:
        ask(alice, WITHDRAW, Allowance="privileged", For=["bob"])
    assert twice.value.code == "not_allowed"
    with pytest.raises(Refusal) as wrong:
        ask(alice, GIVE, Allowance="root", For=["nobody", "lab/none"])
    assert [reason.path for reason in wrong.value.reasons] == ["Allowance", "For", "For"]


def test_admin_field_edits_the_allowances_for_everybody(people):
    client, path = people.client("alice"), reverse("admin:node_node_change", args=[people.node.pk])
    ask(people.identity("alice"), GIVE, Allowance="devices")
    Allowance.objects.create(node=people.node, allowance="of_an_earlier_release")
    listed = '["of_an_earlier_release", "privileged"]'
    assert client.post(path, {"location": "{}", "allowances": listed}).status_code == 302
    assert {str(row) for row in Allowance.objects.all()} == {
        "devices for alice",
        "of_an_earlier_release for everybody",
        "privileged for everybody",
    }
    assert client.post(path, {"location": "{}"}).status_code == 302
    (node,) = client.get("/api/v1/nodes/").json()["items"]
    assert node["allowances"] == ["of_an_earlier_release", "privileged"]
    assert "no allowance" in client.post(path, {"location": "{}", "allowances": '["root"]'}).content.decode()
    assert client.get(path).status_code == 200


def test_page_lists_gives_and_withdraws_allowances(people):
    path = f"/nodes/{people.node.pk}/?tab=settings"
    alice = people.client("alice")
    assert (
        "This machine has no allowances. Workloads run without privileges" in alice.get(path).content.decode()
    )
    wrong = alice.post(path, {"allowance": "host_paths", "path": "media", "whom": "bob, nobody"})
    assert wrong.status_code == 422
    form = wrong.context["allowances"]["form"]
    assert [list(form.errors), form["path"].value()] == [["path", "whom"], "media"]
    assert "there is nobody called &#x27;nobody&#x27; here" in wrong.content.decode()
    sent = {"allowance": "host_paths", "path": "/srv/media:ro", "whom": "bob"}
    assert alice.post(path, sent).status_code == 302
    shown = people.client("bob").get(path).content.decode()
    assert "mount /srv/media:ro" in shown
    assert 'id="allow"' not in shown
    assert "Withdraw" not in shown
    assert "You have no allowances" in people.client("charlie").get(path).content.decode()
    assert people.client("bob").post(path, sent).status_code == 403
    assert alice.post(path, sent | {"withdraw": "1"}).status_code == 302
    assert not Allowance.objects.exists()


def test_allow_command_sends_the_matching_requests(monkeypatch, capsys):
    asked = []
    answer = {"Node": "box", "Allowances": [], "Known": {"privileged": "run with every right"}}

    def call(session, path, payload):
        asked.append((path, payload))
        return answer

    monkeypatch.setattr(Session, "call", call)
    assert run(["allow"]) == 0
    assert "lets a workload" in capsys.readouterr().out
    assert run(["allow", "host_paths", "/srv:ro", "--for", "bob", "--for", "lab/vision", "--node", "b"]) == 0
    assert run(["allow", "privileged", "--withdraw"]) == 0
    assert run(["allow", "--for", "bob"]) == 2
    one = {"Allowance": "host_paths", "Path": "/srv:ro", "For": ["bob", "lab/vision"], "Node": "b"}
    other = {"Allowance": "privileged", "Path": "", "For": []}
    assert asked == [(LIST, {}), (GIVE, one), (WITHDRAW, other)]
