"""Signed envelopes against a running site: over REST and with the command line, locally and from elsewhere."""

import json

import pytest

from capabilities.token.rules.tokens import TokenList
from tests.support.envelopes import Signer, tamper_with_message
from tests.support.require import ROOT
from tests.support.site import Site

EXAMPLES = ROOT / "examples"
HELLO_TOPIC = "/nunet/hello"


@pytest.fixture(scope="module")
def root(site: Site) -> Signer:
    return Signer.of_node(site)


def test_a_root_is_answered_with_a_signed_reply(root: Signer) -> None:
    assert root.invoke(root.envelope("/public/hello")) == {"DID": {"uri": root.did}}
    sent = root.post("send", root.envelope("/public/hello", reply=False))
    assert (sent.status_code, sent.json()) == (200, {"message": "message sent"})


@pytest.mark.parametrize("away", [False, True])
def test_the_command_line_signs_and_sends(site: Site, root: Signer, away: bool) -> None:
    where = ("--url", site.url, "--token", site.token) if away else ()
    signed = site.json("actor", "msg", "/public/hello", "--invoke", *where)
    reply = site.json("actor", "invoke", "-", *where, stdin=json.dumps(signed))
    assert reply["from"] == root.node().document()
    assert (reply["to"], reply["be"]) == (signed["from"], signed["opt"]["cont"])
    assert site.json("actor", "cmd", "/public/hello", *where) == {"DID": {"uri": root.did}}
    if away:
        unasked = site.cli("actor", "msg", "/public/hello", *where).stdout
        assert site.json("actor", "send", "-", *where, stdin=unasked) == {"message": "message sent"}


def test_a_broadcast_is_answered_by_each_node(site: Site, root: Signer) -> None:
    signed = site.json("actor", "msg", "/broadcast/hello", "--broadcast", HELLO_TOPIC)
    replies = site.json("actor", "broadcast", "-", stdin=json.dumps(signed))
    assert [reply["from"]["did"]["uri"] for reply in replies] == [root.did]
    asked = root.envelope("/broadcast/hello", topic=HELLO_TOPIC)
    answer = root.post("broadcast", asked)
    assert [root.said(one, asked) for one in answer.json()] == [{"DID": {"uri": root.did}}]


def test_envelope_without_a_verifiable_sender_is_refused_without_a_signed_reply(root: Signer) -> None:
    answer = root.post("invoke", tamper_with_message(root.envelope("/public/hello")))
    assert answer.status_code == 401
    assert answer.json()["type"].endswith(":signature_verification_failed")
    other = Signer(root.site)
    misled = root.envelope("/public/hello").document() | {"to": other.envelope("/x").sender.document()}
    assert root.post("invoke", json.dumps(misled).encode()).status_code == 404


def test_unknown_key_is_refused_until_it_is_granted_a_capability(site: Site, root: Signer) -> None:
    stranger = Signer(site)
    refused = stranger.invoke(stranger.envelope("/public/hello"))
    assert (refused["status"], refused["capability"]) == (403, "/public/hello")
    assert stranger.did in refused["detail"]
    (granted,) = TokenList.from_document(
        site.json("cap", "grant", stranger.did, "/public", "--days", "1")
    ).tokens
    assert (granted.subject, tuple(granted.capabilities)) == (stranger.did, ("/public",))
    assert stranger.invoke(stranger.envelope("/public/hello")) == {"DID": {"uri": root.did}}
    other = stranger.invoke(stranger.envelope("/dms/node/resources/free"))
    assert (other["status"], other["capability"]) == (403, "/dms/node/resources/free")
    listed = [item for item in site.json("cap", "list")["items"] if item["subject"] == stranger.did]
    site.cli("cap", "revoke", str(listed[0]["id"]))
    assert stranger.invoke(stranger.envelope("/public/hello"))["status"] == 403


def test_deployment_belongs_to_the_key_that_submitted_it(site: Site, root: Signer) -> None:
    owner, other = Signer(site), Signer(site)
    for signer in (owner, other):
        site.cli("cap", "grant", signer.did, "/dms/node/deployment", "--days", "1")
    new = {"Ensemble": (EXAMPLES / "hello.yaml").read_text()}
    made = owner.invoke(owner.envelope("/dms/node/deployment/new", new, ahead_s=3000))
    assert made["Status"] == "OK", made
    asked = {"ID": made["EnsembleID"]}
    for signer in (owner, root):
        assert "Status" in signer.invoke(signer.envelope("/dms/node/deployment/status", asked))
    for path in ("status", "info", "manifest", "shutdown"):
        assert other.invoke(other.envelope(f"/dms/node/deployment/{path}", asked))["status"] == 404
    listed = other.invoke(other.envelope("/dms/node/deployment/list"))
    assert (listed["Deployments"], listed["Total"]) == ({}, 0)


def test_a_replay_is_refused(root: Signer) -> None:
    once = root.envelope("/public/hello", ahead_s=300)
    assert "DID" in root.invoke(once)
    again = root.invoke(once)
    assert (again["status"], again["type"]) == (409, "urn:dms:problem:message_replayed")
