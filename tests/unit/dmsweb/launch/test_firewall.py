"""The owner sees and sets the firewall: by behaviors, on its page, on the command line and with `doctor`."""

import pytest

from capabilities.models import AuditEntry
from capabilities.rules.refusal import Refusal
from dmsweb.cli.common.session import Session
from dmsweb.cli.main import run
from dmsweb.launch.doctor.firewall import check_firewall_status
from node.actors import invocation
from node.firewall.behaviors import ACCEPT, SET, STATUS
from node.firewall.rules.policy import FirewallVerification
from node.firewall.services import record_firewall_verification
from node.models import FirewallRule, Peer
from tests.support.deployments.guest_jobs import create_known_site

pytestmark = pytest.mark.django_db
BROKEN = FirewallVerification(False, "nft is missing", "apt install nftables")


@pytest.fixture(autouse=True)
def switched_on(settings):
    settings.FIREWALL = True


def ask(people, path, who="alice", **payload):
    return invocation.invoke(identity=people.identity(who), path=path, payload=payload, source="rest").wire()


def rules(answer):
    return {one["Name"]: [one["Reach"], *one["Inherited"], *one["Allowed"]] for one in answer["Rules"]}


def test_firewall_rules_can_be_set_listed_and_removed(people):
    create_known_site("lab")
    assert rules(ask(people, STATUS)) == {"own": ["everything"], "guests": ["internet"]}
    ask(people, SET, Allow=["10.0.0.5/32:3128/TCP"])
    shown = rules(ask(people, SET, For="lab", Allow=["10.1.0.0/16"]))
    assert shown["lab"] == ["internet", "10.0.0.5:3128/tcp", "10.1.0.0/16"]
    assert rules(ask(people, STATUS, "bob")) == {"own": ["everything"]}
    assert rules(ask(people, SET, For="lab", Reach="nothing"))["lab"] == ["nothing", "10.1.0.0/16"]
    ask(people, SET, For="lab", Reach="usual", Withdraw=["10.1.0.0/16"])
    ask(people, SET, Withdraw=["10.0.0.5:3128/tcp"])
    assert not FirewallRule.objects.exists()


@pytest.mark.parametrize(
    ("payload", "member", "said"),
    [
        ({"Allow": ["10.0.0.5", "printer"]}, "Allow", "'printer' is not an IPv4 address"),
        ({"For": "nobody", "Reach": "nothing"}, "For", "no known site or guest account is called 'nobody'"),
        ({"Reach": "nothing", "Withdraw": ["10.0.0.5"]}, "Withdraw", "does not allow 10.0.0.5 for guests"),
    ],
)
def test_invalid_rule_is_refused_with_its_field_and_changes_nothing(people, payload, member, said):
    with pytest.raises(Refusal, match=said) as refused:
        ask(people, SET, **payload)
    assert [reason.path for reason in refused.value.reasons] == [member]
    assert not FirewallRule.objects.exists()


def test_site_named_own_does_not_get_the_rule_for_own_work(people):
    did = create_known_site("own").did
    ask(people, SET, For="own", Allow=["10.0.0.5"])
    answer = ask(people, SET, For=did, Allow=["10.0.0.6"])
    assert [(one["Reach"], one["Allowed"]) for one in answer["Rules"] if one["For"] == did] == [
        ("internet", ["10.0.0.6"])
    ]
    assert len({one["Name"] for one in answer["Rules"]}) == 3


def test_the_rule_of_a_forgotten_site_can_be_removed(people):
    did = create_known_site("lab").did
    ask(people, SET, For="lab", Reach="everything")
    Peer.objects.all().delete()
    assert list(rules(ask(people, SET, For=did, Reach="usual"))) == ["own", "guests"]


def test_changes_are_in_the_audit_log(people):
    ask(people, SET, Reach="nothing")
    ask(people, ACCEPT, GuestsReachEverything=True)
    rule, accepted = AuditEntry.objects.filter(path__startswith="/dms/firewall/").order_by("pk")
    assert rule.changes[0]["after"]["reach"] == "nothing"
    assert accepted.changes[0]["after"] == {"firewall_waived_by": "alice"}


def test_doctor_reports_firewall_failures_and_uncovered_guests(people):
    record_firewall_verification(people.node, FirewallVerification(True))
    assert check_firewall_status(ask(people, STATUS)).ok
    record_firewall_verification(people.node, FirewallVerification(True, uncovered=("ab" * 32,)))
    assert check_firewall_status(ask(people, STATUS)).detail == "it does not cover abababab"
    record_firewall_verification(people.node, BROKEN)
    check = check_firewall_status(ask(people, STATUS))
    assert (check.ok, check.detail) == (False, "the firewall does not hold: nft is missing")
    assert check.hint.startswith("apt install nftables; or accept the risk: ./dms machines firewall accept")
    check = check_firewall_status(ask(people, ACCEPT, GuestsReachEverything=True))
    assert (check.ok, check.cost) == (False, "guests reach this machine and its network")


def test_the_page_changes_rules_for_admins_only(people):
    path, alice = f"/nodes/{people.node.pk}/firewall/", people.client("alice")
    wrong = alice.post(path, {"whom": "guests", "allow": "10.0.0.5, <b>"})
    assert (wrong.status_code, list(wrong.context["form"].errors)) == (422, ["allow"])
    assert b"<b>" not in wrong.content
    sent = {"whom": "guests", "reach": "nothing", "allow": "10.0.0.5, 10.0.0.6:80"}
    assert people.client("bob").post(path, sent).status_code == 403
    assert b"Withdraw 10.0.0.6:80" in alice.post(path, sent, follow=True).content
    assert b"10.0.0.6" not in people.client("bob").get(path).content
    alice.post(path, {"whom": "guests", "withdraw": "10.0.0.5"})
    assert list(FirewallRule.objects.values_list("reach", "allowed")) == [("nothing", ["10.0.0.6:80"])]


def test_accepting_a_firewall_failure_requires_the_confirmation_checkbox(people):
    path, alice = f"/nodes/{people.node.pk}/firewall/", people.client("alice")
    record_firewall_verification(people.node, BROKEN)
    assert b"declines containers" in alice.post(path, {"accept": "1"}, follow=True).content
    assert b"alice accepts" in alice.post(path, {"accept": "1", "understood": "1"}, follow=True).content
    assert b"declines containers" in alice.post(path, {"accept": "0"}, follow=True).content


def test_machine_pages_list_guests_that_the_firewall_does_not_cover(people):
    record_firewall_verification(people.node, FirewallVerification(True, uncovered=("ab" * 32,)))
    alice = people.client("alice")
    assert b"does not cover 1 deployment." in alice.get(f"/nodes/{people.node.pk}/").content
    assert f'href="/deployments/{"ab" * 32}/"' in alice.get(f"/nodes/{people.node.pk}/firewall/").text


def test_invitation_page_describes_what_guests_can_reach(people, settings):
    def said():
        return (
            people.client("alice").get("/peers/").text.partition('id="guests-reach">')[2].partition("</p>")[0]
        )

    assert "reach the internet and their own deployment. A firewall keeps them from your machines" in said()
    ask(people, SET, Reach="nothing", Allow=["10.0.0.5"])
    assert "reach their own deployment, and the addresses that you allow" in said()
    record_firewall_verification(people.node, BROKEN)
    ask(people, ACCEPT, GuestsReachEverything=True)
    assert f"can reach {people.node.name} and the network around it" in said()
    ask(people, ACCEPT, GuestsReachEverything=False)
    settings.FIREWALL = False
    record_firewall_verification(people.node, BROKEN)
    assert "no firewall guards them" in said()


def test_firewall_commands_change_rules_and_accept_requires_the_explicit_flag(people, monkeypatch, capsys):
    monkeypatch.setattr(Session, "call", lambda _, path, payload: ask(people, path, **payload))
    record_firewall_verification(people.node, BROKEN)
    assert run(["firewall", "allow", "10.0.0.5", "10.0.0.6"]) == 0
    assert run(["firewall", "withdraw", "10.0.0.6"]) == 0
    assert run(["firewall", "reach", "nothing", "--for", "own"]) == 0
    assert run(["firewall", "accept"]) != 0
    assert ask(people, STATUS)["AcceptedBy"] == ""
    assert run(["firewall", "accept", "--guests-reach-everything"]) == 0
    assert rules(ask(people, STATUS)) == {"own": ["nothing"], "guests": ["internet", "10.0.0.5"]}
    capsys.readouterr()
    assert run(["firewall", "status"]) == 0
    assert "alice accepts that guests reach everything" in capsys.readouterr().out
