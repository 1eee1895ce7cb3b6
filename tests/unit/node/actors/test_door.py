"""The in-site door: whoever asks is checked in the same place, and every refusal speaks."""

from datetime import timedelta

import pytest

from capabilities.models import AuditEntry, Token
from capabilities.rules.refusal import Refusal
from capabilities.services import grant_capabilities, remove_root_anchor, revoke_issued_token
from node.actors.dispatch import LIMITER
from node.actors.invocation import can_invoke, invoke
from node.actors.rules.limits import ConcurrencyLimits
from tests.support.node.messaging import create_local_site

pytestmark = pytest.mark.django_db(databases=["default", "nonces"])


@pytest.fixture
def here():
    with create_local_site() as made:
        yield made


def ask(here, identity, path="/test/echo", payload=None):
    return invoke(
        identity=identity, path=path, payload={"Text": "a"} if payload is None else payload, source="rest"
    )


def refused(*args, **kwargs) -> Refusal:
    with pytest.raises(Refusal) as caught:
        ask(*args, **kwargs)
    return caught.value


def test_root_may_invoke_any_behavior(here):
    assert ask(here, here.root, payload={"text": "ab", "times": 2}).wire() == {"Text": "abab"}
    assert ask(here, here.node.identity).wire() == {"Text": "a"}


def test_refusal_names_the_missing_capability(here):
    refusal = refused(here, here.person)
    assert refusal.code == "not_authorized"
    assert refusal.status == 403
    assert refusal.to_problem()["capability"] == "/test/echo"
    assert "/test/echo" in refusal.detail
    assert "/test/echo" in refusal.hint
    assert not can_invoke(here.person, "/test/echo")
    entry = AuditEntry.objects.get(actor=here.person.did)
    assert (entry.outcome, entry.path, entry.source) == ("refused", "/test/echo", "rest")


def test_grant_and_revocation_take_effect_immediately(here):
    grant_capabilities(here.node.identity, here.person.did, ["/test"], timedelta(hours=1))
    assert ask(here, here.person).wire() == {"Text": "a"}
    revoke_issued_token(Token.objects.get(owner=here.person, capabilities=["/test"]))
    assert refused(here, here.person).code == "not_authorized"


def test_expired_token_is_refused(here):
    grant_capabilities(here.node.identity, here.person.did, ["/test"], timedelta(seconds=-1))
    assert refused(here, here.person).code == "not_authorized"


def test_removed_root_loses_its_rights(here):
    assert can_invoke(here.root, "/dms/anything")
    remove_root_anchor(here.root.did)
    assert not can_invoke(here.root, "/dms/anything")


def test_new_account_gets_the_default_role(here):
    for path in ("/public/hello", "/dms/node/deployment/new", "/dms/node/resources/free"):
        assert can_invoke(here.person, path)
    for path in ("/dms/node/onboarding/onboard", "/dms/cap/list", "/broadcast/hello", "/"):
        assert not can_invoke(here.person, path)


def test_unknown_behavior_refusal_suggests_similar_paths(here):
    refusal = refused(here, here.root, "/test/ecko")
    assert refusal.code == "unknown_behavior"
    assert refusal.status == 404
    assert "/test/echo" in refusal.hint


def test_refusal_lists_every_invalid_field(here):
    refusal = refused(here, here.root, payload={"Times": 99, "Colour": "red"})
    assert refusal.code == "invalid_request"
    assert refusal.status == 400
    found = {error["path"]: error for error in refusal.to_problem()["errors"]}
    assert set(found) == {"Text", "Times", "Colour"}
    assert "Text" in found["Colour"]["hint"]
    assert found["Times"]["available"] == "99"


@pytest.mark.parametrize("payload", [[1], "text", 7, {"Text": "a\x00b"}, {"Text": {"a": ["\x00"]}}])
def test_malformed_request_is_refused(here, payload):
    assert refused(here, here.root, payload=payload).code == "invalid_request"


def test_internal_error_reveals_only_a_request_id(here, caplog):
    refusal = refused(here, here.root, "/test/breaks")
    assert refusal.code == "internal_error"
    assert refusal.status == 500
    request_id = refusal.to_problem()["request_id"]
    assert "secret of the implementation" not in str(refusal.to_problem())
    assert request_id in caplog.text
    assert "ZeroDivisionError" in caplog.text
    assert AuditEntry.objects.get(outcome="failed").path == "/test/breaks"


def test_changes_are_audited_without_secrets(here):
    ask(here, here.root)
    assert not AuditEntry.objects.exists()
    ask(here, here.root, "/test/change")
    entry: AuditEntry = AuditEntry.objects.get()
    assert (entry.actor, entry.outcome, entry.request) == (here.root.did, "allowed", {"Text": "a"})
    refused(here, here.root, "/test/change", payload={"Password": "hunter2", "Text": "several\nlines: x"})
    entry = AuditEntry.objects.all()[0]
    assert "hunter2" not in str(entry.request)
    assert entry.request["Text"] == "(16 characters)"
    refused(here, here.root, "/test/change", payload={"Filler": "x" * 100_000})
    assert len(str(AuditEntry.objects.all()[0].request)) < 200


def test_public_behaviors_run_within_the_limiter(here):
    LIMITER.configure(ConcurrencyLimits(public_allow=1, public_acquire=1))
    try:
        LIMITER.acquire("/public/hello")
        assert refused(here, here.person, "/public/hello", payload={}).code == "rate_limit_exceeded"
        LIMITER.release("/public/hello")
        assert ask(here, here.person, "/public/hello", payload={}).wire() == {
            "DID": {"uri": here.node.identity.did}
        }
    finally:
        LIMITER.configure(ConcurrencyLimits())
    assert LIMITER.count_active()["public"] == 0


def test_status_hides_machine_details_from_strangers(here):
    assert ask(here, here.person, "/public/status", payload={}).wire() == {"Status": "OK"}
