"""Before and after in the audit log: whatever a behavior changes, however it does, and nothing that is secret."""

import json
import re
import time

import pytest
from django.apps import apps
from django.utils import timezone

from capabilities.audit import recorder
from capabilities.audit.recorder import Recorded, RecordedRows, list_recorded_models, record_changes
from capabilities.audit.selectors import iter_audit_entries
from capabilities.audit.services import seal_pending_entries, verify_audit_log
from capabilities.config.numbers import NUMBERS
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import AuditEntry, AuditSeal, Organisation, Team, Token
from capabilities.rules.refusal import Refusal
from capabilities.token.rules.tokens import TokenList, issue_token
from deployments.models import Deployment
from dmsweb.accounts.models import ApiToken, User
from dmsweb.cli.main import run
from dmsweb.pages.audit import Span, build_audit_sentence
from node.actors.invocation import invoke
from node.actors.registry import REGISTRY
from node.models import Node

pytestmark = pytest.mark.ci

# What is written by workers, in masses, or says itself what happened.
NOT_RECORDED = {
    "capabilities": {"auditentry", "auditseal", "identity"},
    "node": {
        "benchmarkrun",
        "storedfile",
        "delivery",
        "foreigncontainer",
        "host",
        "idempotentrequest",
        "leadership",
        "servicecertificate",
        "networkhost",
        "nodeevent",
        "notice",
        "outgoing",
        "peerevent",
        "periodictask",
        "poolmember",
        "showntoken",
        "portreservation",
        "keptcontainer",
        "guestoutput",
        "reservation",
        "seennonce",
        "snapshot",
        "usagesample",
    },
    "deployments": {
        "allocationattempt",
        "allocationsample",
        "allocationsecrets",
        "allocationtombstone",
        "arraytask",
        "bid",
        "bidrequest",
        "charge",
        "datasetcopy",
        "datasetversion",
        "schedulerun",
        "deploymentevent",
        "execsession",
        "sshlogin",
        "jobshell",
        "hookcall",
        "job",
        "part",
        "resultsversion",
        "metricssummary",
        "version",
        "transfer",
        "update",
        "usagehour",
        "sleep",
        "traffichour",
        "servicetoken",
        "router",
        "subnet",
        "subnetclient",
        "visit",
        "volumebackup",
        "wait",
        "webaddress",
    },
    "accounts": {"devicelogin", "loginlink"},
}
DRAIN = "/dms/node/drain"


def does(people, path, name="alice", **payload):
    invoke(identity=people.identity(name), path=path, payload=payload, source="rest")
    return AuditEntry.objects.filter(path=path).latest("pk").changes


def test_every_model_is_audited_or_explicitly_exempt():
    for app, left_out in NOT_RECORDED.items():
        models = {model._meta.model_name: model for model in apps.get_app_config(app).get_models()}
        assert {name for name, model in models.items() if model not in list_recorded_models()} == left_out
    for model in list_recorded_models() - {User}:
        assert isinstance(model._default_manager.all(), RecordedRows), model


def test_update_creation_and_deletion_are_recorded_with_before_and_after(people):
    node = people.node
    told = does(people, DRAIN, Drain=True, Reason="new disks")
    (entry,) = [one for one in told if one["object"] == "node"]
    assert entry["key"] == str(node.pk)
    assert (entry["before"]["drain_reason"], entry["after"]["drain_reason"]) == ("", "new disks")
    assert entry["before"]["draining_at"] is None
    assert "hardware" not in entry["after"]

    told = does(people, "/dms/organisation/new", Name="lab")
    made = next(one for one in told if one["object"] == "organisation")
    assert (made["before"], made["after"]["name"]) == (None, "lab")
    told = does(people, "/dms/organisation/remove", Name="lab")
    gone = next(one for one in told if one["object"] == "organisation")
    assert (gone["before"]["name"], gone["after"]) == ("lab", None)


def test_deployment_change_is_recorded_without_its_ensemble(people):
    deployment = people.deploy()
    told = does(people, "/dms/node/deployment/shutdown", "bob", ID=deployment.pk)
    row = next(one for one in told if one["object"] == "deployment")
    assert row["key"] == deployment.pk
    assert row["after"]["desired"] == "stop"
    assert "ensemble" not in json.dumps(told)


def test_secrets_are_never_recorded(people):
    told = does(people, "/dms/token/new", "bob", Name="laptop")
    text = json.dumps(told)
    row = ApiToken.objects.latest("created")
    assert next(one for one in told if one["object"] == "apitoken")["after"]["name"] == "laptop"
    assert row.digest not in text
    (entry,) = [one for one in told if one["object"] == "apitoken"]
    assert entry["key"] == row.token_key
    with record_changes() as noted:
        people.bob.set_password("correct horse battery two")
        people.bob.save()
    assert noted.document() == []


def test_refused_or_failed_call_records_no_changes(people):
    with pytest.raises(Refusal):
        does(people, "/dms/user/disable", Name="alice")
    entry = AuditEntry.objects.latest("pk")
    assert (entry.outcome, entry.changes) == ("refused", [])


def test_reads_and_changes_outside_a_recorder_are_not_recorded(people, django_assert_num_queries):
    rows = Organisation.objects.filter(name="none")
    with django_assert_num_queries(1):
        rows.update(name="still none")
    with record_changes(False) as noted:
        Node.objects.update(drain_reason="x")
    assert noted.document() == []
    assert recorder.pop_recorded_changes() == []


def test_repeated_changes_keep_the_first_before_and_the_last_after(people):
    with record_changes() as noted:
        lab = Organisation.objects.create(name="a")
        Organisation.objects.filter(pk=lab.pk).update(name="b")
        lab.refresh_from_db()
        lab.name = "c"
        lab.save()
        passing = Organisation.objects.create(name="passing")
        passing.delete()
        many = Organisation.objects.bulk_create([Organisation(name="x"), Organisation(name="y")])
        people.node.drain_reason = "not written"
        people.node.save(update_fields=["location"])
    told = noted.document()
    assert [(one["object"], one["key"]) for one in told] == [
        ("organisation", str(lab.pk)),
        *(("organisation", str(row.pk)) for row in many),
    ]
    assert (told[0]["before"], told[0]["after"]["name"]) == (None, "c")


def test_excess_changes_are_truncated_with_a_count(people, monkeypatch):
    with record_changes() as noted:
        Organisation.objects.bulk_create(
            Organisation(name=f"o{n}") for n in range(NUMBERS.audit_changes_max_rows + 9)
        )
    told = noted.document()
    assert len(told) == NUMBERS.audit_changes_max_rows + 1
    assert told[-1] == {"left_out": 9}


def test_command_line_changes_are_recorded_since_the_last_pop(people):
    recorder.start_change_recording()
    try:
        Organisation.objects.create(name="by hand")
        assert [one["after"]["name"] for one in recorder.pop_recorded_changes()] == ["by hand"]
        assert recorder.pop_recorded_changes() == []
    finally:
        recorder._active_recorder.set(None)


def test_changes_are_sealed_and_older_entries_still_verify(people):
    AuditEntry.objects.create(actor="did:x", path="/old", outcome="allowed", source="cli")
    does(people, DRAIN, Drain=True)
    seal_pending_entries()
    assert verify_audit_log().faults == ()
    old, new = AuditEntry.objects.get(path="/old"), AuditEntry.objects.get(path=DRAIN)
    made_up: list[object] = [{"object": "node", "key": "1", "before": None, "after": {}}]
    for entry, forged in ((new, list[object]()), (old, made_up)):
        kept = entry.changes
        AuditEntry.objects.filter(pk=entry.pk).update(changes=forged)
        assert [(fault.entry, fault.what) for fault in verify_audit_log().faults] == [
            (entry.pk, "the entry has been altered")
        ]
        AuditEntry.objects.filter(pk=entry.pk).update(changes=kept)
    assert verify_audit_log().faults == ()


def test_verification_can_be_limited_to_the_newest_seals(people):
    for number in range(5):
        AuditEntry.objects.create(actor="did:x", path=f"/p{number}", outcome="allowed", source="cli")
        seal_pending_entries()
    assert verify_audit_log(newest=2).seals == 2
    assert verify_audit_log(newest=99).seals == 5
    AuditEntry.objects.filter(path="/p0").update(path="/forged")
    assert verify_audit_log(newest=2).faults == ()
    assert len(verify_audit_log().faults) == 1
    AuditEntry.objects.filter(path="/p4").delete()
    assert len(verify_audit_log(newest=2).faults) == 1


def test_audit_page_shows_changes_and_verifies_the_log(people):
    does(people, DRAIN, Drain=True, Reason="new disks")
    seal_pending_entries()
    client = people.client("alice")
    page = client.get("/audit/").content.decode()
    assert "<ins>new disks</ins>" in page
    assert "sealed up to" in page
    assert "Verified:" in client.get("/audit/", {"verify": "1"}).content.decode()
    assert "/dms/node/drain" in client.get("/audit/", {"q": str(people.node.pk)}).content.decode()
    AuditEntry.objects.filter(path=DRAIN).update(reason="forged")
    assert "has been altered" in client.get("/audit/", {"verify": "1"}).content.decode()
    others = people.client("bob").get("/audit/", {"verify": "1"}).content.decode()
    assert "sealed up to" not in others
    assert "has been altered" not in others


def test_rest_audit_filters_match_those_of_the_command_line(people):
    deployment = people.deploy()
    does(people, "/dms/node/deployment/shutdown", "bob", ID=deployment.pk)
    does(people, DRAIN, Drain=True)
    client = people.client("alice")

    def found(**query):
        answer = client.get("/api/v1/audit/", query)
        assert answer.status_code == 200, answer.content
        return [row["path"] for row in answer.json()["items"]]

    assert found(path="/dms/node/deployment") == ["/dms/node/deployment/shutdown"]
    assert found(about=deployment.pk) == ["/dms/node/deployment/shutdown"]
    assert found(who=people.identity("alice").did) == [DRAIN]
    assert found(since=timezone.now().isoformat()) == []
    assert len(found(until=timezone.now().isoformat())) == 2
    assert [one["path"] for one in iter_audit_entries(about=str(people.node.pk))] == [DRAIN]
    refused = client.get("/api/v1/audit/", {"since": "yesterday", "outcome": "luck"})
    assert refused.status_code == 400
    assert {error["path"] for error in refused.json()["errors"]} == {"since", "outcome"}
    row = client.get("/api/v1/audit/", {"path": DRAIN}).json()["items"][0]
    assert row["changes"][0]["object"] == "node"


def test_anchors_added_in_one_call_are_recorded_separately(people):
    giver, node = PrivateKey.generate(), people.node.identity.did
    expires_ns = time.time_ns() + 10**15
    tokens = tuple(
        issue_token(giver, action="delegate", subject=node, capabilities=(path,), expires_ns=expires_ns)
        for path in ("/lab/a", "/lab/b", "/lab/c")
    )
    told = does(people, "/dms/cap/provide/anchor", Token=TokenList(tokens).document())
    assert [one["key"] for one in told] == [token.key for token in tokens]
    assert all(one["before"] is None and one["after"]["kind"] == "provide" for one in told)


def test_granted_token_is_recorded_by_its_capabilities(people):
    told = does(
        people,
        "/dms/cap/grant",
        Subject=people.identity("bob").did,
        Capabilities=["/lab"],
        LifetimeSeconds=60,
    )
    row = next(one for one in told if one["object"] == "token")
    assert row["after"]["capabilities"] == ["/lab"]
    assert "document" not in row["after"]
    assert issubclass(Token, Recorded)
    assert AuditSeal not in list_recorded_models()


def test_users_roles_and_teams_are_recorded_by_name(people):
    told = does(people, "/dms/user/role", Name="bob", Role="viewer")
    (row,) = [one for one in told if one["object"] == "roleholding"]
    assert (row["kind"], row["called"]) == ("role holding", "bob is viewer")
    assert (row["named"]["before"]["role"], row["named"]["after"]["role"]) == ("deployer", "viewer")
    assert row["before"]["role_id"] != row["after"]["role_id"]
    granted = next(one for one in told if one["object"] == "token" and one["before"] is None)
    assert granted["named"]["after"]["subject"] == "bob"

    page = people.client("alice").get("/audit/").content.decode()
    assert "role holding bob is viewer changed" in page
    assert "<dt>role</dt><dd><del>deployer</del> <ins>viewer</ins></dd>" in page
    assert "role_id" not in page
    rest = people.client("alice").get("/api/v1/audit/", {"path": "/dms/user/role"}).json()["items"][0]
    assert next(one for one in rest["changes"] if one["object"] == "roleholding")["named"]["after"] == {
        "role": "viewer"
    }
    assert rest["actor_name"] == "alice"
    assert [one["path"] for one in iter_audit_entries(about="viewer")] == ["/dms/user/role"]


def test_deleted_rows_are_recorded_with_their_former_names(people):
    does(people, "/dms/organisation/new", Name="lab")
    does(people, "/dms/team/new", Name="lab/vision")
    does(people, "/dms/organisation/member", Organisation="lab", User="bob")
    does(people, "/dms/team/member", Team="lab/vision", User="bob", Role="viewer")
    told = does(people, "/dms/team/remove", Name="lab/vision")
    gone = {one["object"]: one for one in told}
    assert gone["team"]["called"] == "lab/vision"
    assert gone["teammembership"]["called"] == "bob is viewer in lab/vision"
    assert gone["teammembership"]["named"]["before"] == {
        "identity": "bob",
        "role": "viewer",
        "team": "lab/vision",
    }
    page = people.client("alice").get("/audit/").content.decode()
    assert "team lab/vision deleted" in page
    assert "<dt>identity</dt><dd><del>bob</del> </dd>" in page


def test_name_lookups_do_not_grow_with_the_number_of_rows(people, django_assert_num_queries):
    lab = Organisation.objects.create(name="lab")
    with record_changes() as noted:
        Team.objects.bulk_create(Team(organisation=lab, name=f"t{number}") for number in range(20))
    with django_assert_num_queries(1):
        told = noted.document()
    assert {one["named"]["after"]["organisation"] for one in told} == {"lab"}
    assert told[0]["called"] == "lab/t0"


def test_entry_of_an_earlier_release_is_shown_and_verified_unchanged(people):
    old = {"object": "roleholding", "key": "5", "before": {"role_id": 2}, "after": {"role_id": 1}}
    AuditEntry.objects.create(actor="did:x", path="/old", outcome="allowed", source="cli", changes=[old])
    seal_pending_entries()
    page = people.client("alice").get("/audit/").content.decode()
    assert "roleholding 5 changed" in page
    assert "<dt>role id</dt><dd><del>2</del> <ins>1</ins></dd>" in page
    assert AuditEntry.objects.get(path="/old").changes == [old]
    assert verify_audit_log().faults == ()


def test_every_mutating_behavior_has_an_audit_message():
    assert [entry.path for entry in REGISTRY if entry.changes and not entry.audit] == []
    for entry in REGISTRY:
        members = {field.alias or name for name, field in entry.request.model_fields.items()}
        phrase = str(entry.audit)
        assert set(re.findall(r"{(\w+)", phrase)) <= members | {"id", "Context"}, entry.path


@pytest.mark.parametrize(
    ("path", "outcome", "request_", "said"),
    [
        ("/dms/node/drain", "allowed", {"Reason": "new disks"}, "drained the node: new disks"),
        ("/dms/node/drain", "allowed", {"Drain": False}, "let the node take work again"),
        ("/dms/node/deployment/shutdown", "refused", {"ID": "web"}, "tried to stop web"),
        (
            "/dms/node/deployment/share",
            "allowed",
            {"ID": "web", "With": "bob"},
            "stopped sharing web with bob",
        ),
        (
            "/dms/organisation/member",
            "allowed",
            {"Organisation": "lab", "User": "bob"},
            "made bob member of lab",
        ),
        ("/dms/ensemble/e1/allocation/start", "allowed", {"AllocName": "db"}, "started db of e1"),
        ("/dms/node/peers/list", "refused", {}, "tried to call /dms/node/peers/list"),
        (
            "/dms/cap/grant",
            "allowed",
            {"Subject": "did:x", "Capabilities": ["/a", "/b"]},
            "granted /a, /b to did:x",
        ),
    ],
)
def test_audit_entries_are_rendered_as_sentences(path, outcome, request_, said):
    parts = build_audit_sentence(path, request_, outcome, lambda kind, value: Span(value, f"/{kind}/"))
    assert "".join(part.text for part in parts) == said


def test_audit_page_shows_actor_and_action_with_links(people):
    deployment = people.deploy("bob")
    does(people, "/dms/node/deployment/shutdown", "bob", ID="of-bob")
    page = people.client("alice").get("/audit/").content.decode()
    link = f'<a href="/deployments/{deployment.pk}/">of-bob</a>'
    assert re.search(rf">bob</strong> *stopped {link}", page)
    Deployment.objects.filter(pk=deployment.pk).delete()
    page = people.client("alice").get("/audit/").content.decode()
    assert re.search(r">bob</strong> *stopped of-bob", page)
    assert link not in page


def test_audit_list_command_prints_the_same_sentences_as_the_page(people, command, capsys):
    people.deploy("bob")
    does(people, "/dms/node/deployment/shutdown", "bob", ID="of-bob")
    assert command("activity", "list")["items"][0]["path"] == "/dms/node/deployment/shutdown"
    assert run(["activity", "list"]) == 0
    short = capsys.readouterr().out
    assert "bob stopped of-bob" in short
    assert "/dms/" not in short
    assert run(["activity", "list", "--wide"]) == 0
    assert "/dms/node/deployment/shutdown" in capsys.readouterr().out
