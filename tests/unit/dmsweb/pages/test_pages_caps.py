"""The page of capabilities: what was granted as trees, why and why not, granting, handing on and revoking."""

import json
import re
from datetime import timedelta

import pytest
from django.utils import timezone
from hypothesis import given
from hypothesis import strategies as st

from capabilities.anchor.contexts import add_anchors
from capabilities.key.rules.did import encode_did_key
from capabilities.key.rules.keys import PrivateKey
from capabilities.models import Anchor, Context, Token
from capabilities.rules.refusal import Refusal
from capabilities.services import delegate_capabilities, grant_capabilities, revoke_issued_token
from capabilities.token.rules.tokens import TokenList, issue_token
from capabilities.token.services import renew_grant
from dmsweb.accounts.roles import assign_role, save_role
from dmsweb.pages.rules import LONGEST_S, WIDTH, compute_lifetime_position
from node.actors.invocation import invoke

pytestmark = pytest.mark.ci

PATH = "/lab/queue"  # no role holds it
DAY = timedelta(days=1)
STRANGER = PrivateKey.generate()
URL, DO = "/capabilities/", "/capabilities/do/"


@pytest.fixture
def handed_on(people):
    """A token that the node gave to bob, one that bob handed on to charlie, and their rows."""
    grant_capabilities(people.node.identity, people.identity("bob").did, [PATH], 30 * DAY)
    first = Token.objects.latest("pk")
    delegate_capabilities(people.identity("bob"), people.identity("charlie").did, [f"{PATH}/list"], 10 * DAY)
    return first, Token.objects.latest("pk")


def text(answer) -> str:
    return re.sub(r"\s+", " ", answer.content.decode())


def test_delegated_token_is_nested_under_its_parent(people, handed_on):
    first, second = handed_on
    assert second.parent == first
    page = text(people.client("alice").get(URL))
    assert "style=" not in page
    assert page.index(f'id="token-{first.pk}"') < page.index(f'id="token-{second.pk}"')
    within = page[page.index(f'id="token-{first.pk}"') :]
    assert within.index("<ul>") < within.index(f'id="token-{second.pk}"') < within.index("</ul>")
    assert f'aria-label="Revoke token {second.pk}"' in page


def test_non_admins_see_only_tokens_they_hold_or_delegated(people, handed_on):
    first, second = handed_on
    bob, charlie = (text(people.client(name).get(URL)) for name in ("bob", "charlie"))
    assert f'id="token-{first.pk}"' in bob
    assert f'id="token-{second.pk}"' in bob
    assert f'id="token-{first.pk}"' not in charlie
    assert f'id="token-{second.pk}"' in charlie
    for page in bob, charlie:
        assert "Anchors" not in page
        assert 'value="/dms/cap/grant">' not in page.replace('"></option>', "")
        assert f'aria-label="Revoke token {second.pk}"' not in page


def test_tokens_with_a_revoked_parent_are_hidden_unless_requested(people, handed_on):
    first, second = handed_on
    revoke_issued_token(first)
    client = people.client("alice")
    assert f'id="token-{first.pk}"' not in text(client.get(URL))
    page = text(client.get(URL, {"past": "1"}))
    assert f'id="token-{first.pk}"' in page
    assert "a token on which it rests is revoked" in page
    assert f'aria-label="Renew token {second.pk}"' not in page
    # Charlie sees only their own token, and why it is invalid.
    assert "a token on which it rests is revoked" in text(people.client("charlie").get(URL))


def test_buttons_revoke_and_renew_a_token(people, handed_on):
    first, second = handed_on
    client = people.client("alice")
    client.post(DO, {"do": "/dms/cap/renew", "id": first.pk})
    again = Token.objects.latest("pk")
    assert (again.subject, again.capabilities) == (first.subject, first.capabilities)
    assert again.expires_at - timezone.now() > 29 * DAY
    client.post(DO, {"do": "/dms/cap/revoke", "id": second.pk})
    second.refresh_from_db()
    assert second.revoked_at is not None
    answer = people.client("bob").post(DO, {"do": "/dms/cap/revoke", "id": first.pk}, follow=True)
    assert "/dms/cap/revoke" in text(answer)
    first.refresh_from_db()
    assert first.revoked_at is None
    assert "cannot invoke" in text(client.post(DO, {"do": "/dms/node/drain"}, follow=True))


def test_role_and_link_tokens_cannot_be_renewed_manually(people):
    bob = people.identity("bob")
    former = Token.objects.get(holding__identity=bob)
    assign_role(people.bob, "operator")
    grant_capabilities(people.node.identity, bob.did, [PATH], DAY, action="invoke")
    link, client = Token.objects.latest("pk"), people.client("alice")
    page = text(client.get(URL))
    present = Token.objects.get(holding__identity=bob)
    for row in (former, present, link):
        assert f'id="token-{row.pk}"' in page
        assert f'aria-label="Renew token {row.pk}"' not in page
        with pytest.raises(Refusal) as refused:
            renew_grant(Token.objects.get(pk=row.pk))
        assert refused.value.code == "not_renewable"
    assert f'aria-label="Revoke token {former.pk}"' in page


def test_grant_form_shows_the_new_token_and_keeps_input_on_error(people):
    client = people.client("alice")
    form = {"do": "/dms/cap/grant", "subject": "bob", "capabilities": "/dms/a\r\n/dms/b", "days": "2"}
    page = text(client.post(DO, form))
    assert "Granted to bob" in page
    row = Token.objects.latest("pk")
    assert (row.owner.name, row.capabilities) == ("bob", ["/dms/a", "/dms/b"])
    assert timedelta(days=1.9) < row.expires_at - timezone.now() <= 2 * DAY
    before = Token.objects.count()
    for changed in (
        {"subject": "nobody-here"},
        {"capabilities": "no-path"},
        {"days": "soon"},
        {"depth": "-1"},
        {"capabilities": ""},
    ):
        page = text(client.post(DO, form | changed))
        assert 'role="alert"' in page
        assert f'value="{changed.get("subject", "bob")}"' in page
    assert Token.objects.count() == before


def test_a_person_delegates_no_more_than_they_hold(people):
    save_role("lead", ["/dms/cap/delegate", "/dms/cap/check", "/dms/node/deployment"])
    assign_role(people.bob, "lead")
    client = people.client("bob")
    assert "Delegate" in text(client.get(URL))
    form = {
        "do": "/dms/cap/delegate",
        "subject": "charlie",
        "capabilities": "/dms/node/deployment/list",
        "days": "3",
    }
    assert "Granted to charlie" in text(client.post(DO, form))
    assert Token.objects.latest("pk").issuer == people.identity("bob").did
    page = text(client.post(DO, form | {"capabilities": "/dms/node/drain"}))
    assert "you cannot delegate a capability that you may not use yourself" in page


def test_access_check_explains_allowed_and_denied_results(people, handed_on):
    client, bob = people.client("alice"), people.identity("bob")
    page = text(client.get(URL, {"who": "bob", "can": f"{PATH}/new"}))
    assert 'class="chain"' in page
    assert "<span>Allowed</span>" in page
    page = text(client.get(URL, {"who": bob.did, "can": "/dms/node/drain"}))
    assert "Missing:" in page
    assert f"./dms people cap grant {bob.did} /dms/node/drain" in page
    assert "</span> bob holds no token for /dms/node/drain" in page
    assert "that names bob, from this site" in page
    assert "Grant it" in page
    # What the link fills in is in the form.
    page = text(client.get(URL, {"subject": "bob", "give": "/dms/node/drain"}))
    assert ">/dms/node/drain</textarea>" in page
    refused = text(people.client("bob").get(URL, {"who": people.identity("charlie").did, "can": PATH}))
    assert "ask about yourself" in refused or "only an administrator" in refused
    assert "Missing:" in text(people.client("bob").get(URL, {"who": bob.did, "can": "/dms/node/drain"}))


def test_access_check_shows_unknown_when_only_another_site_can_decide(people):
    own, stranger = people.node.identity.did, encode_did_key(STRANGER.public)
    asked = {"who": own, "can": "/public/hello", "on": stranger}
    page = text(people.client("alice").get(URL, asked))
    assert "<span>Unknown</span>" in page
    assert "<span>Allowed</span>" not in page
    assert "./dms machines invite --can /public/hello" in page


def test_access_check_mentions_the_revoked_token_that_allowed_access(people, handed_on):
    first, _ = handed_on
    revoke_issued_token(first)
    page = text(people.client("alice").get(URL, {"who": "bob", "can": PATH}))
    assert "the token that allowed it was revoked on" in page


def test_anchors_are_shown_added_and_removed(people):
    client = people.client("alice")
    token = issue_token(
        STRANGER,
        action="delegate",
        subject=people.node.identity.did,
        capabilities=("/dms/node/deployment",),
        expires_ns=int((timezone.now() + DAY).timestamp() * 1e9),
    )
    document = json.dumps(TokenList((token,)).document())
    assert "Done" in text(client.post(DO, {"do": "/dms/cap/provide/anchor", "token": document}, follow=True))
    assert Anchor.objects.filter(kind="provide").count() == 1
    page = text(client.get(URL))
    assert "Remove the provide anchor" in page
    assert encode_did_key(STRANGER.public) in page
    broken = document.replace("/dms/node/deployment", "/dms")
    for wrong, word in ((broken, "signature"), ("{", "not a token"), ("[]", "JSON object")):
        answer = client.post(DO, {"do": "/dms/cap/provide/anchor", "token": wrong}, follow=True)
        assert word in text(answer)
    remove = {"do": "/dms/cap/remove", "kind": "provide", "key": token.key}
    refused = people.client("bob").post(DO, remove, follow=True)
    assert "/dms/cap/remove" in text(refused)
    client.post(DO, remove)
    assert not Anchor.objects.filter(kind="provide").exists()
    assert "not found" in text(client.post(DO, remove, follow=True)).lower()


def test_token_from_another_site_can_be_delegated_and_errors_appear_at_fields(people):
    client, node = people.client("alice"), people.node.identity.did
    until = timezone.now() + 10 * DAY
    given, spent = (
        issue_token(
            STRANGER,
            action="delegate",
            subject=node,
            capabilities=(path,),
            expires_ns=int(until.timestamp() * 1e9),
            depth=depth,
        )
        for path, depth in ((PATH, 0), ("/lab/once", 1))
    )
    add_anchors("dms", provide=(given, spent))
    page = text(client.get(URL))
    assert page.count("Delegate</a>") == 1  # the other one may not be delegated
    page = text(client.get(URL, {"hand": given.key}))
    assert f'name="anchor" value="{given.key}"' in page
    assert f">{PATH} </textarea>" in page
    assert 'name="anchor"' not in text(client.get(URL, {"hand": spent.key}))

    form = {"do": "/dms/cap/delegate", "anchor": given.key, "subject": "bob", "capabilities": PATH}
    for changed, field, word in (
        ({"capabilities": "/lab"}, "capabilities", "does not cover /lab"),
        ({"capabilities": "lab"}, "capabilities", "does not begin with a slash"),
        ({"days": "11"}, "days", f"ends on {until:%Y-%m-%d}"),
        ({"days": "soon"}, "days", "is not a number"),
        ({"subject": "nobody-here"}, "subject", "./dms people key did NAME"),
    ):
        page = text(client.post(DO, form | changed))
        assert word in page.split(f'id="{field}-fault"')[1].split("</p>")[0]
        assert f'name="anchor" value="{given.key}"' in page

    wanted = {"capabilities": f"{PATH}/list", "days": "2", "depth": "1"}
    assert "Granted to bob" in text(client.post(DO, form | wanted))
    row = Token.objects.latest("pk")
    assert (row.issuer, row.owner.name, row.capabilities) == (node, "bob", [f"{PATH}/list"])
    assert timedelta(days=1.9) < row.expires_at - timezone.now() <= 2 * DAY
    page = text(client.get(URL))
    assert f'aria-label="Revoke token {row.pk}"' in page
    assert f'aria-label="Renew token {row.pk}"' in page
    assert 'name="anchor"' not in text(people.client("bob").get(URL, {"hand": given.key}))


def test_the_anchors_of_another_context_are_shown_to_a_root(people):
    Context.objects.create(name="org", did=people.identity("bob").did, key_name="org")
    Anchor.objects.create(context="org", kind="root", key=encode_did_key(STRANGER.public))
    client = people.client("alice")
    assert "?of=org" in text(client.get(URL))
    Context.objects.create(name="empty", did=people.identity("charlie").did, key_name="empty")
    assert "This context has no anchors yet" in text(client.get(URL, {"of": "empty"}))
    page = text(client.get(URL, {"of": "org"}))
    assert "Anchors of org" in page
    assert encode_did_key(STRANGER.public) in page
    assert ">Anchors</h2>" in text(client.get(URL, {"of": "nothing"}))


def test_inspect_shows_whether_a_token_chain_is_valid(people, handed_on):
    _, second = handed_on
    client = people.client("charlie")
    page = text(client.post(DO, {"do": "/dms/cap/inspect", "token": json.dumps(second.document)}))
    assert "Every token of the chain is valid" in page
    assert "rests on" in page
    altered = json.dumps(second.document).replace("/list", "/new")
    page = text(client.post(DO, {"do": "/dms/cap/inspect", "token": altered}))
    assert "A token of the chain is not valid" in page
    assert "not a token" in text(client.post(DO, {"do": "/dms/cap/inspect", "token": "hello"}))


def test_the_list_is_filtered_and_paged(people):
    for number in range(30):
        grant_capabilities(people.node.identity, people.identity("bob").did, [f"/dms/x{number}"], DAY)
    client = people.client("alice")
    assert text(client.get(URL)).count('<li id="token-') == 25
    assert text(client.get(URL, {"page": "2"})).count('<li id="token-') >= 5
    assert text(client.get(URL, {"q": "/dms/x17"})).count('<li id="token-') == 1
    assert "Nothing matches" in text(client.get(URL, {"q": "never-heard-of"}))


def test_page_query_count_is_bounded_with_many_tokens(people, django_assert_max_num_queries):
    for number in range(20):
        grant_capabilities(people.node.identity, people.identity("bob").did, [f"/dms/x{number}"], DAY)
    client = people.client("alice")
    with django_assert_max_num_queries(46):
        client.get(URL)


@given(st.floats(-1e9, 1e12), st.floats(-1e9, 1e12))
def test_lifetime_bar_grows_with_the_remaining_time(one, other):
    assert 0 <= compute_lifetime_position(one) <= WIDTH
    if one <= other:
        assert compute_lifetime_position(one) <= compute_lifetime_position(other)
    assert compute_lifetime_position(LONGEST_S) == WIDTH


def test_invitation_key_is_labelled_as_an_invitation(people, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("DMS_ADVERTISE", "http://127.0.0.1:8765")
    client = people.client("alice")
    assert ">an invitation<" not in client.get("/capabilities/").content.decode()
    invoke(identity=people.identity("alice"), path="/dms/node/peers/invite", payload={}, source="rest")
    page = client.get("/capabilities/").content.decode()
    assert ">an invitation<" in page
    assert re.search(r"end of the link: <time[^>]*>in [67] d", page)


def test_revoking_on_the_page_lists_remaining_access_paths(people, handed_on):
    grant_capabilities(people.node.identity, people.identity("bob").did, [f"{PATH}/<b>"], DAY)
    other = Token.objects.latest("pk")
    asked = {"do": "/dms/cap/revoke", "id": handed_on[0].pk}
    page = text(people.client("alice").post(DO, asked, follow=True))
    assert f"bob still holds token {other.pk}." in page
    assert f'data-copy="./dms people cap revoke {other.pk}"' in page
    assert f"{PATH}/<b>" not in page
